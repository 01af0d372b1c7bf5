"""The adapter for PySyncObj: pins its version and patches five of its module-level names.

`SyncObj` decides elections, replication and commitment; guard.py mediates all of its messages. This module patches the
package once, at import:

    createJournal          returns our Journal (the object is passed as `conf.journalFile`)
    pickle                 our command encoding: nothing is pickled or unpickled
    createPoller           the core has no sockets, and polling would cost a system call per tick
    PIPE_NOTIFIER_ENABLED  the engine wakes the core; the notifier's pipe would never be closed
    monotonicTime          the clock used by the rest of the package; the core's costs ten times as much

Private parts relied on: `_applyCommand`, `_checkCommandsToApply`, `_getLeader`, `__sendAppendEntries`,
`__doApplyCommand`, `__lastResponseTime`, `__readonlyNodes`; pinned by a test.
"""

import time
from collections.abc import Callable, Iterable
from typing import Any

import pysyncobj.syncobj as syncobj
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.config import FAIL_REASON, SERIALIZER_STATE
from pysyncobj.journal import Journal as CoreJournal
from pysyncobj.node import Node
from pysyncobj.transport import Transport
from pysyncobj.version import VERSION

from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.commands import (
    MEMBERSHIP,
    REGULAR,
    MemberChange,
    decode_change,
    encode_batch,
    encode_change,
    encode_move,
)
from pyswarm.manager.raft.records.settings import RaftSettings

__all__ = [
    "CANDIDATE",
    "FAIL_REASON",
    "FOLLOWER",
    "LEADER",
    "PLACEHOLDER_NODE",
    "SERIALIZER_STATE",
    "Core",
    "CoreJournal",
    "RaftNode",
    "Transport",
    "changing_membership",
    "core_configuration",
]

PINNED = "0.3.17"
if VERSION != PINNED:
    raise ImportError(f"managers require PySyncObj {PINNED}, found {VERSION}: install pysyncobj=={PINNED}")

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2
NEVER = 10**9
APPEND_BATCH_BYTES = 4 * 1024 * 1024
"""Larger than any entry, so that the core never splits an entry (it does so incorrectly)."""

Apply = Callable[[int, bytes], object]
"""Apply a regular command committed at an index; what it returns goes to the proposer's callback."""

Callback = Callable[[Any, int], None]


class RaftNode(str, Node):  # type: ignore[misc]
    """A member as the core sees it: it compares by raft id, and carries the member's other fields.

    It subclasses str for speed: the core looks up its nodes dozens of times per write, and `Node` hashes in Python.
    For the same reason `id`, a property of `Node`, is a plain attribute here.
    """

    id: str = ""

    def __new__(cls, member: Member) -> "RaftNode":
        return super().__new__(cls, member.raft_id)

    def __init__(self, member: Member) -> None:
        Node.__init__(self, member.raft_id, member=member)
        self.__dict__["id"] = member.raft_id  # `Node` forbids setting it

    def __bool__(self) -> bool:
        return True


PLACEHOLDER_NODE = RaftNode(Member("", "", "", ""))
"""A placeholder peer for a member that does not know its group yet. It is never connected, which keeps the core from
electing itself as it would with no peers.
"""


class changing_membership:
    """Within this context, the core applies the membership changes that it reads.

    Changes take effect when they are appended to the log or truncated from it. They are ignored later, when the entries
    are applied; otherwise, after a restart, the core would briefly restore members that have since been removed. Never
    await within it.
    """

    is_on = False

    def __enter__(self) -> None:
        changing_membership.is_on = True

    def __exit__(self, *_: object) -> None:
        changing_membership.is_on = False


class _Commands:
    """Takes the place of the pickle module inside the core."""

    @staticmethod
    def loads(body: bytes) -> Any:
        change = decode_change(body)
        kind = change.kind if changing_membership.is_on else "already applied"
        return [kind, change.member.raft_id, RaftNode(change.member)]

    @staticmethod
    def dumps(request: Any) -> bytes:
        kind, _, node = request
        return encode_change(MemberChange(kind, node.member))


class _NoPoller:
    def poll(self, timeout: float) -> None:
        """Nothing to poll: the guard delivers the messages."""

    def subscribe(self, *arguments: Any) -> None:
        """Never called: the core has no descriptors."""


def _pass_journal_through(journal: CoreJournal) -> CoreJournal:
    assert isinstance(journal, CoreJournal), "a member's journal is made before its core"
    return journal


syncobj.createJournal = _pass_journal_through
syncobj.pickle = _Commands
syncobj.createPoller = lambda _: _NoPoller()
syncobj.PIPE_NOTIFIER_ENABLED = False
syncobj.monotonicTime = time.monotonic


class Core(SyncObj):  # type: ignore[misc]
    """A SyncObj that passes committed entries to `apply` instead of calling replicated methods."""

    def __init__(
        self,
        member: Member,
        others: Iterable[RaftNode],
        *,
        configuration: SyncObjConf,
        transport: Transport,
        apply: Apply,
    ) -> None:
        self._apply = apply
        self.state = FOLLOWER
        self.is_leader = False
        """Cached on each state change, because it is read at every step."""
        self._state_changed = configuration.onStateChanged
        configuration.onStateChanged = self._note_state
        self._may_have_commands = True
        self._period_seconds = float(configuration.appendEntriesPeriod)
        self._quorum_lost_seconds = float(configuration.leaderFallbackTimeout)
        self._log = configuration.journalFile
        super().__init__(RaftNode(member), others, configuration, transport=transport)

    def _note_state(self, old: int, new: int) -> None:
        self.state = new
        self.is_leader = new == LEADER
        self._state_changed(old, new)

    def _SyncObj__doApplyCommand(self, command: bytes) -> object:
        """Called by the core for each committed entry, which counts as applied afterwards.

        Regular commands bypass the core, which would look up a replicated method and copy the command.
        """
        if command[0] == REGULAR:
            return self._apply(self.raftLastApplied + 1, command)
        return super()._SyncObj__doApplyCommand(command)

    def submit(self, payloads: list[bytes], callback: Callback) -> None:
        """Put one entry that carries `payloads` into the core's queue; `take_commands` or the next tick takes it."""
        self._may_have_commands = True
        self._applyCommand(encode_batch(payloads), callback)

    def submit_change(self, change: MemberChange, callback: Callback) -> None:
        self._may_have_commands = True
        self._applyCommand(encode_change(change), callback, MEMBERSHIP)

    def submit_move(self, member: Member, callback: Callback) -> None:
        self._may_have_commands = True
        self._applyCommand(encode_move(member), callback, REGULAR)

    def take_commands(self) -> None:
        """Append and send the submitted commands, without the rest of a tick."""
        self._checkCommandsToApply()

    def _checkCommandsToApply(self) -> None:
        if not self._may_have_commands:
            return
        started_at = syncobj.monotonicTime()
        last_index = self._log.last_index
        with changing_membership():
            super()._checkCommandsToApply()
        if self._log.last_index > last_index:
            self.send_appends()
        # The core checks the time between commands, and defers the rest to the next tick if they take too long.
        self._may_have_commands = syncobj.monotonicTime() - started_at >= self._period_seconds

    def send_appends(self) -> None:
        """Send each follower its missing entries, or just the commit index. Leader only.

        As configured, the core does this only on each heartbeat. Its alternative is once per command and once more
        after each commit, and each time costs as much as all its other work for an entry.
        """
        self._SyncObj__sendAppendEntries()

    def discount_stall(self, seconds: float) -> None:
        """Extend the followers' response deadlines by a local stall, so that the leader does not step down over it."""
        answered_at, now = self._SyncObj__lastResponseTime, syncobj.monotonicTime()
        for node, response_time in answered_at.items():
            answered_at[node] = min(response_time + seconds, now)

    def note_contact(self, follower: RaftNode, *, seconds_ago: float) -> None:
        """Record a sign of life other than a reply. It counts only for check quorum. Leader only."""
        answered_at = self._SyncObj__lastResponseTime
        answered_at[follower] = max(answered_at[follower], syncobj.monotonicTime() - seconds_ago)

    def extend_quorum_timeout(self, seconds: float) -> None:
        """From now on, lead without a majority for `seconds` longer than configured."""
        self.conf.leaderFallbackTimeout = self._quorum_lost_seconds + seconds

    def promote_learner(self, learner: RaftNode) -> None:
        """Promote a learner to voter. The core calls learners read-only nodes: they get entries but never count."""
        self._SyncObj__readonlyNodes.discard(learner)

    @property
    def known_leader(self) -> RaftNode | None:
        leader: RaftNode | None = self._getLeader()
        return None if leader == PLACEHOLDER_NODE else leader


def core_configuration(
    *,
    settings: RaftSettings,
    journal: CoreJournal,
    marker: str,
    serializer: Callable[[str, Any], None],
    serialize_checker: Callable[[], int],
    deserializer: Callable[[str], Any],
    on_state_changed: Callable[[int, int], None],
) -> SyncObjConf:
    """Return the core's configuration.

    `marker` is a file that exists while there is a snapshot; the core treats it as the snapshot itself. The guard
    decides when to campaign, so the core's election timeouts are shorter than the guard's and have already expired by
    then.
    """
    low, _ = settings.election_seconds
    floor = settings.heartbeat_seconds * 3
    return SyncObjConf(
        autoTick=False,
        dynamicMembershipChange=True,
        commandsWaitLeader=False,
        appendEntriesUseBatch=True,
        appendEntriesBatchSizeBytes=APPEND_BATCH_BYTES,
        appendEntriesPeriod=settings.heartbeat_seconds,
        raftMinTimeout=floor + (low - floor) * 0.25,
        raftMaxTimeout=floor + (low - floor) * 0.5,
        connectionTimeout=NEVER,
        leaderFallbackTimeout=settings.quorum_lost_seconds if settings.rules.check_quorum else NEVER,
        logCompactionMinEntries=NEVER,
        logCompactionMinTime=NEVER,
        fullDumpFile=marker,
        journalFile=journal,
        useFork=False,
        serializer=serializer,
        serializeChecker=serialize_checker,
        deserializer=deserializer,
        onStateChanged=on_state_changed,
    )
