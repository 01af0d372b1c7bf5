"""Follower message handling: appends and heartbeats. Snapshot chunks go to snapshot_traffic.py.

The core's handling of appends violates the paper in two ways (S1 and S2 in records/rules.py). It therefore receives
only appends that already match its log. The reply is built here, and reports only the prefix of the log that is known
to match the leader's.
appends.py decides; this module delivers and replies.
"""

from typing import Any

from pyswarm.manager.raft.disk.wal import JournalDamaged
from pyswarm.manager.raft.guard.appends import Rewind, Suffix, check_append, match_append
from pyswarm.manager.raft.guard.context import GuardContext
from pyswarm.manager.raft.guard.core import RaftNode, changing_membership
from pyswarm.manager.raft.guard.election_handler import ElectionHandler
from pyswarm.manager.raft.guard.snapshot_traffic import IncomingSnapshots
from pyswarm.manager.raft.records.codec import Append, AppendReply, BadMessage, Heartbeat, HeartbeatReply, SnapshotChunk
from pyswarm.proto.errors import Internal


class FollowerHandler:
    def __init__(self, context: GuardContext, election_handler: ElectionHandler, intake: IncomingSnapshots) -> None:
        self._context = context
        self._election_handler = election_handler
        self._snapshots = intake

    def handle(self, node: RaftNode, message: Append | Heartbeat | SnapshotChunk) -> None:
        """Handle a message from `node`, the leader of a term that is not older than this member's.

        Raises:
            BadMessage: no leader would send this.
            LogDiverged, JournalDamaged, Internal: this member must stop.
        """
        context = self._context
        if isinstance(message, Append):
            check_append(message)
        elif isinstance(message, Heartbeat) and message.match > context.journal.last_index:
            raise JournalDamaged(
                f"this manager has acknowledged entry {message.match} and holds none beyond "
                f"{context.journal.last_index}: its disk was restored to an earlier state, or lost synced writes"
            )
        if message.term == context.term and context.core.is_leader:
            if node.id not in context.nodes:
                # This group did not elect the sender, so its leader need not stop.
                raise BadMessage(f"{node.id} is not a member but claims to lead in term {context.term}")
            raise Internal(f"two leaders in term {context.term}: this member and {node.id}")
        self._election_handler.leader_heard(message.term)
        if isinstance(message, Append) and not self._snapshots.is_installing:
            self._on_append(node, message)
            return
        context.deliver(node, self._empty_append(message.term))
        if isinstance(message, Heartbeat):
            context.post_term(node.id, HeartbeatReply(context.term, message.round))
        elif isinstance(message, SnapshotChunk):
            self._snapshots.take(node, message)

    def _empty_append(self, term: int) -> dict[str, Any]:
        """Return an append that only tells the core who leads. It carries the local commit index."""
        committed = self._context.core.raftCommitIndex
        return {"type": "append_entries", "term": term, "commit_index": committed, "entries": []}

    def _on_append(self, node: RaftNode, message: Append) -> None:
        context = self._context
        step: Rewind | Suffix = Rewind(1)
        if not self._snapshots.needs_first_snapshot:
            step = match_append(message, context.journal, committed=context.committed, rules=context.rules)
        if isinstance(step, Rewind):
            context.deliver(node, self._empty_append(message.term))
            rejection = AppendReply(context.term, message.sequence, step.next_index, is_success=False)
            context.post_when_durable(node.id, rejection)
            return
        with changing_membership():
            context.deliver(node, self._core_append(message, step))
        if context.term != message.term or context.journal.last_index < step.covered:
            raise Internal(f"the core did not take the append of entries up to {step.covered}")
        reply = AppendReply(context.term, message.sequence, step.covered + 1, is_success=True)
        context.post_when_durable(node.id, reply)

    def _core_append(self, message: Append, step: Suffix) -> dict[str, Any]:
        """Rule `bound_commit` (S1): cap the commit index at the verified prefix; later local entries may differ."""
        commit = min(message.commit, step.covered) if self._context.rules.bound_commit else message.commit
        return {
            "type": "append_entries",
            "term": message.term,
            "commit_index": commit,
            "prevLogIdx": step.prev_index,
            "prevLogTerm": step.prev_term,
            "entries": list(step.entries),
        }
