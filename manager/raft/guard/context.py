"""State shared by the parts of the guard: the core, the peers and the current time.

The core must see a peer as connected only while it may send to that peer; `mark_connected` and
`mark_disconnected` enforce that.
Created by guard.py; used by follower.py, snapshot_traffic.py, election_handler.py, leader.py and terms.py.
"""

from collections.abc import Callable, Iterable
from typing import Any, Protocol

from pyswarm.manager.raft.disk.journal import Journal
from pyswarm.manager.raft.disk.snapshots import SnapshotHeader, SnapshotWriter
from pyswarm.manager.raft.guard.core import PLACEHOLDER_NODE, Core, RaftNode
from pyswarm.manager.raft.guard.gate import DurabilityGate
from pyswarm.manager.raft.guard.progress import FollowerProgress
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.codec import Message
from pyswarm.manager.raft.records.settings import RaftSettings
from pyswarm.manager.raft.status import PeerReport


class Network(Protocol):
    """What the guard needs of the network; the simulator has one in memory."""

    def send(self, raft_id: str, message: Message) -> None:
        """Send a message, or drop it if there is no link. The only guarantee is ordering within a link."""

    def seconds_since_ack(self, raft_id: str) -> float:
        """Return the age of the last TCP acknowledgement on the link to a peer; infinity if there is no link."""

    def add_peer(self, member: Member) -> None: ...

    def drop_peer(self, raft_id: str) -> None: ...


class Host(Protocol):
    """What the guard needs from the engine."""

    def is_voter(self) -> bool:
        """Whether this member is in the group according to its own log."""

    def was_removed(self, raft_id: str) -> bool:
        """Whether that member was permanently removed. It may not know yet; its messages are ignored."""

    def install(self, header: SnapshotHeader, writer: SnapshotWriter) -> None:
        """Sync and restore a received snapshot, off the loop, then call `Guard.installed`."""

    def run_in_thread(self, work: Callable[[], None]) -> None:
        """Run blocking `work` off the loop, after earlier work, then tick the guard."""

    def replace_snapshot(self, error: Exception) -> None:
        """The newest snapshot is unreadable: write a new one from the intact in-memory state."""


class GuardContext:
    """One member's connection to its core and its peers."""

    def __init__(
        self,
        *,
        own_id: str,
        nodes: Iterable[RaftNode],
        journal: Journal,
        network: Network,
        host: Host,
        settings: RaftSettings,
        now: float,
        deliver: Callable[[RaftNode, dict[str, Any]], None],
        connected: Callable[[RaftNode], None],
        disconnected: Callable[[RaftNode], None],
    ) -> None:
        self.own_id = own_id
        self.nodes = {node.id: node for node in nodes if node != PLACEHOLDER_NODE}
        """The other members, by raft id."""
        self.learners: dict[str, RaftNode] = {}
        """Future members that this leader is catching up. They count towards no majority."""
        self.journal = journal
        self.network = network
        self.host = host
        self.settings = settings
        self.rules = settings.rules
        self.gate = DurabilityGate(network.send, rules=settings.rules)
        self.now = now
        self.disk_progress_at = now
        """When the local disk last completed a write, or had nothing to write."""
        self.core: Core = None  # type: ignore[assignment]
        self.linked: set[str] = set()
        """Peers with an open stream."""
        self.connected_peers: set[str] = set()
        """Peers that the core may send to."""
        self.progress: dict[str, FollowerProgress] = {}
        """This leader's followers, including learners; empty unless this member leads."""
        self.heard_at: dict[str, float] = {}
        """When each other member last sent a message, regardless of who leads."""
        self.may_campaign = False
        """Whether this follower may campaign. Only then does the core see its peers as connected."""
        self.deliver = deliver
        """Pass a message to the core, in the core's format."""
        self._connected = connected
        self._disconnected = disconnected

    @property
    def term(self) -> int:
        return self.journal.term

    @property
    def committed(self) -> int:
        return int(max(self.core.raftCommitIndex, self.core.raftLastApplied))

    @property
    def voters(self) -> list[tuple[str, FollowerProgress]]:
        """The followers that count for a majority."""
        return [(raft_id, progress) for raft_id, progress in self.progress.items() if raft_id in self.nodes]

    def peer(self, raft_id: str) -> RaftNode:
        return self.nodes.get(raft_id) or self.learners[raft_id]

    def knows(self, raft_id: str) -> bool:
        return raft_id in self.nodes or raft_id in self.learners

    def heard_within(self, seconds: float) -> frozenset[str]:
        """Return the members that this leader has heard from within the last `seconds`, including itself."""
        heard = (id for id, p in self.voters if self.now - p.heard_at <= seconds)
        return frozenset({self.own_id, *heard})

    def peers(self) -> tuple[PeerReport, ...]:
        """Return a report on each other member, sorted by raft id."""
        reports = []
        for raft_id in sorted(self.nodes):
            heard_at, progress = self.heard_at.get(raft_id), self.progress.get(raft_id)
            reports.append(
                PeerReport(
                    raft_id=raft_id,
                    is_linked=raft_id in self.linked,
                    contact_seconds=max(0.0, self.now - heard_at) if heard_at is not None else None,
                    match_index=progress.match if progress is not None else None,
                )
            )
        return tuple(reports)

    # -- outgoing messages

    def post(self, raft_id: str, message: Message) -> None:
        """Send a message that does not depend on durable state."""
        self.gate.post(raft_id, message)

    def post_when_durable(self, raft_id: str, message: Message) -> None:
        """Send a message once everything staged in the journal so far is durable."""
        self.gate.post(raft_id, message, needs=self.journal.position)

    def post_term(self, raft_id: str, message: Message) -> None:
        """Send a message once this member's current term is durable."""
        self.gate.post(raft_id, message, needs=self.journal.term_position)

    # -- the core's view of its peers

    def mark_connected(self, raft_id: str) -> None:
        """Let the core send to a peer, if it may now."""
        if raft_id in self.connected_peers or raft_id not in self.linked or not self.knows(raft_id):
            return
        progress = self.progress.get(raft_id)
        may_send = self.may_campaign if progress is None else progress.can_receive_appends
        if may_send:
            self.connected_peers.add(raft_id)
            self._connected(self.peer(raft_id))

    def mark_linked_connected(self) -> None:
        for raft_id in self.linked:
            self.mark_connected(raft_id)

    def mark_disconnected(self, raft_id: str) -> None:
        if raft_id in self.connected_peers:
            self.connected_peers.discard(raft_id)
            self._disconnected(self.peer(raft_id))

    def mark_all_disconnected(self) -> None:
        self.may_campaign = False
        for raft_id in list(self.connected_peers):
            self.mark_disconnected(raft_id)
