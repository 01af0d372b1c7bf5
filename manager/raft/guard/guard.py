"""The guard: a PySyncObj Transport between the core and the network that makes the core conform to the Raft paper.

It sees every incoming and outgoing message, and adds the rules that the core lacks (listed in rules.py) by filtering
messages and replying to some itself. Nothing here reads a clock, a disk or a socket: the engine passes in messages, the
time and durability notifications. The parts:

    terms.py               which senders are accepted; handling of older and newer terms
    follower.py            a leader's appends and heartbeats (appends.py: the consistency check)
    snapshot_traffic.py    sending and receiving snapshots (install.py: chunks and streams)
    election_handler.py    pre-vote, votes, leadership transfer (elections.py: timers, vote counting, backoff)
    leader.py              replication to followers (progress.py: per-follower progress)
    gate.py                holds messages until the journal is durable
    context.py             shared state; which peers the core may send to
"""

from collections.abc import Iterable
from typing import Any

from pyswarm.common.entropy import Entropy
from pyswarm.manager.raft.disk.journal import Journal
from pyswarm.manager.raft.disk.snapshots import SnapshotHeader, SnapshotStore
from pyswarm.manager.raft.guard import terms
from pyswarm.manager.raft.guard.context import GuardContext, Host, Network
from pyswarm.manager.raft.guard.core import FAIL_REASON, LEADER, PLACEHOLDER_NODE, Core, RaftNode, Transport
from pyswarm.manager.raft.guard.election_handler import ElectionHandler
from pyswarm.manager.raft.guard.follower import FollowerHandler
from pyswarm.manager.raft.guard.leader import LeaderHandler
from pyswarm.manager.raft.guard.snapshot_traffic import IncomingSnapshots, OutgoingSnapshots
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.codec import (
    Append,
    Heartbeat,
    Message,
    PreVote,
    PreVoteRequest,
    SnapshotChunk,
    TermNotice,
    TimeoutNow,
    Vote,
    VoteRequest,
)
from pyswarm.manager.raft.records.settings import RaftSettings
from pyswarm.manager.raft.status import PeerReport

__all__ = ["Guard", "Host", "Network"]


class Guard(Transport):  # type: ignore[misc]
    def __init__(
        self,
        *,
        own_id: str,
        nodes: Iterable[RaftNode],
        journal: Journal,
        network: Network,
        host: Host,
        snapshots: SnapshotStore,
        settings: RaftSettings,
        now: float,
        entropy: Entropy,
    ) -> None:
        super().__init__(None, None, None)
        self._context = GuardContext(
            own_id=own_id,
            nodes=nodes,
            journal=journal,
            network=network,
            host=host,
            settings=settings,
            now=now,
            deliver=self._onMessageReceived,
            connected=self._onNodeConnected,
            disconnected=self._onNodeDisconnected,
        )
        self._election_handler = ElectionHandler(self._context, entropy)
        self._intake = IncomingSnapshots(self._context, snapshots)
        self._follower = FollowerHandler(self._context, self._election_handler, self._intake)
        self._leader = LeaderHandler(self._context, OutgoingSnapshots(self._context, snapshots, entropy))

    def attach(self, core: Core, *, needs_first_snapshot: bool = False) -> None:
        """Attach the core. With `needs_first_snapshot`, this member accepts no entries before its first snapshot."""
        self._context.core = core
        self._intake.needs_first_snapshot = needs_first_snapshot

    # -- queries from the engine

    @property
    def term(self) -> int:
        return self._context.term

    @property
    def committed(self) -> int:
        return self._context.committed

    @property
    def needs_first_snapshot(self) -> bool:
        return self._intake.needs_first_snapshot

    @property
    def is_installing(self) -> bool:
        return self._intake.is_installing

    @property
    def election_seconds(self) -> tuple[float, float]:
        """The current range of the election timeout."""
        return self._election_handler.election_seconds

    @property
    def confirmed_round(self) -> int:
        return self._leader.confirmed_round

    @property
    def has_commit_update(self) -> bool:
        """Whether `send_commit_update` is due after `progress.COMMIT_UPDATE_SECONDS`."""
        return self._leader.has_commit_update

    @property
    def may_commit(self) -> bool:
        """Whether the core has received acknowledgements that may advance the commit index at its next tick."""
        return self._leader.may_commit

    def begin_round(self) -> int:
        """Start a heartbeat round; return the number that `confirmed_round` must reach."""
        return self._leader.begin_round()

    def heard_leader(self, now: float) -> Member | None:
        """Return the remote leader while it is being heard from. It may not be in the local log yet."""
        leader = self._context.core.known_leader
        if leader is None or self._context.core.is_leader or not self._election_handler.knows_leader(now):
            return None
        member: Member = leader.member
        return member

    def hears_majority(self, seconds: float, now: float) -> bool:
        """Whether this leader has heard from a majority within the last `seconds`."""
        return self._leader.hears_majority(seconds, now)

    def heard_within(self, seconds: float, now: float) -> frozenset[str]:
        """Return the members that this leader heard from within the last `seconds`, including itself."""
        self._context.now = now
        return self._context.heard_within(seconds)

    def linked(self) -> frozenset[str]:
        return frozenset(self._context.linked)

    def peers(self, now: float) -> tuple[PeerReport, ...]:
        self._context.now = now
        return self._context.peers()

    def match(self, raft_id: str) -> int | None:
        """Return the match index of `raft_id`; None unless it is a follower of this member."""
        progress = self._context.progress.get(raft_id)
        return progress.match if progress is not None else None

    # -- events from the engine

    def tick(self, now: float) -> None:
        """Advance time: campaign if due, or send heartbeats to idle followers. Call it before each tick of the core."""
        self._context.now = now
        if self._context.journal.durable_position == self._context.journal.position:
            self._context.disk_progress_at = now
        self._election_handler.decay_backoff()
        if self._context.core.is_leader:
            self._leader.tick()
        elif not self._intake.is_installing:
            self._election_handler.probe_silent_leader()
            self._election_handler.pre_campaign_if_due()

    def yield_elections(self, should_yield: bool) -> None:
        self._election_handler.yield_elections(should_yield)

    def discount_stall(self, seconds: float, now: float) -> None:
        """Exclude the last `seconds`, during which this member was stalled, from all peer timeouts."""
        self._context.now = now
        self._election_handler.discount_stall(seconds)
        self._leader.discount_stall(seconds)
        self._context.core.discount_stall(seconds)

    def send_commit_update(self, now: float) -> None:
        """Send the commit index to followers that have not received it with an entry."""
        self._context.now = now
        if self._context.core.is_leader:
            self._leader.send_commit_update()

    def durable(self, now: float) -> None:
        """Release what waited for the journal to be durable up to `journal.durable_position`."""
        self._context.now = self._context.disk_progress_at = now
        self._context.gate.release_up_to(self._context.journal.durable_position)
        if self._context.core.is_leader:
            self._leader.report_matches()

    def installed(self, header: SnapshotHeader, now: float) -> None:
        """Called when the snapshot passed to `Host.install` is on disk and restored in the state machine."""
        self._context.now = now
        self._intake.installed(header)

    def add_learner(self, member: Member) -> None:
        """Add a future member as a learner, and catch it up like any follower: from the log, or by a snapshot first.

        A learner counts towards no majority. It becomes a voter when the change that adds it is appended to the log,
        and is dropped if this member loses leadership.
        """
        context = self._context
        node = context.learners[member.raft_id] = RaftNode(member)
        self._leader.add(node.id)
        self._onReadonlyNodeConnected(node)
        context.connected_peers.add(node.id)
        if node.id not in context.linked:
            context.mark_disconnected(node.id)
        context.core.send_appends()

    def forget_learner(self, raft_id: str) -> None:
        node = self._context.learners.get(raft_id)
        if node is not None:
            self._context.mark_disconnected(raft_id)
            self._leader.drop(raft_id)
            del self._context.learners[raft_id]
            self._onReadonlyNodeDisconnected(node)

    def link_up(self, raft_id: str) -> None:
        self._context.linked.add(raft_id)
        self._context.mark_connected(raft_id)

    def link_down(self, raft_id: str, now: float) -> None:
        self._context.now = now
        self._election_handler.link_lost(raft_id)
        self._context.linked.discard(raft_id)
        self._context.mark_disconnected(raft_id)
        if raft_id in self._context.progress:
            self._context.progress[raft_id].link_lost()

    def state_changed(self, state: int) -> None:
        """The core became follower, candidate or leader; a leader's first appends follow at once."""
        for raft_id in list(self._context.learners):
            self.forget_learner(raft_id)
        self._leader.resign()
        self._context.mark_all_disconnected()
        if state == LEADER:
            self._leader.elected()

    # -- messages from other members

    def receive(self, member: Member, message: Message, now: float) -> bool:
        """Take a message from `member`, whose certificate was checked; return whether the core must be ticked for it.

        Raises:
            BadMessage: no valid member would send this.
            LogDiverged, Internal: this member must stop.
        """
        context = self._context
        context.now = now
        if not terms.accepts_sender(context, member.raft_id, message):
            return False
        if member.raft_id in context.nodes:
            context.heard_at[member.raft_id] = now
        node = context.nodes.get(member.raft_id) or RaftNode(member)
        if terms.is_outdated(context, message):
            terms.answer_old_term(context, node, message)
        elif isinstance(message, Append | Heartbeat | SnapshotChunk):
            self._follower.handle(node, message)
        elif isinstance(message, VoteRequest):
            self._election_handler.on_vote_request(node, message)
        elif isinstance(message, PreVoteRequest):
            self._election_handler.on_pre_vote_request(node, message)
        elif isinstance(message, PreVote):
            # The reply carries the term of the request, not the voter's own.
            self._election_handler.on_pre_vote(node, message)
        elif message.term > context.term:
            terms.adopt(context, node, message.term)
        elif isinstance(message, Vote):
            self._election_handler.on_vote(node, message)
        elif isinstance(message, TimeoutNow):
            self._election_handler.on_timeout_now(node, message)
        elif context.core.is_leader and node.id in context.progress and not isinstance(message, TermNotice):
            return self._leader.on_reply(node, message)
        return True

    # -- Transport: what the core does

    @property
    def ready(self) -> bool:
        return True

    def addNode(self, node: RaftNode) -> None:
        self._context.nodes[node.id] = node
        if self._context.learners.pop(node.id, None) is not None:
            self._context.core.promote_learner(node)
        self._context.network.add_peer(node.member)
        if self._context.core.is_leader:
            self._leader.add(node.id)
        self._context.mark_connected(node.id)

    def dropNode(self, node: RaftNode) -> None:
        self._context.mark_disconnected(node.id)
        self._context.nodes.pop(node.id, None)
        self._context.heard_at.pop(node.id, None)
        self._leader.drop(node.id)
        # Keep the link to a leader that is not in the snapshot yet: it awaits a reply, and its log will soon add it.
        if node not in (PLACEHOLDER_NODE, self._intake.installing_from):
            self._context.network.drop_peer(node.id)

    def destroy(self) -> None:
        for progress in self._context.progress.values():
            progress.end_snapshot()
        self._intake.abort()

    def send(self, node: RaftNode, message: dict[str, Any]) -> bool:
        """Translate what the core sends. Its own replies to appends are not used: follower.py answers."""
        kind = message["type"]
        if kind == "append_entries":
            self._leader.send_append(node.id, message)
        elif kind == "request_vote":
            self._election_handler.send_request(node, message)
        elif kind == "response_vote":
            self._election_handler.send_vote(node, message["term"])
        elif kind == "timeout_now":
            self._election_handler.send_timeout_now(node, message["term"])
        elif kind == "apply_command":
            # Commands are never forwarded (S13): the proposer gets NOT_LEADER at once.
            response = {"type": "apply_command_response", "request_id": message.get("request_id")}
            self._context.deliver(node, {**response, "error": FAIL_REASON.NOT_LEADER})
        return True
