"""Follower message handling: appends and heartbeats. Snapshot chunks go to snapshot_traffic.py.

The core's handling of appends violates the paper in two ways (S1, S2). It therefore receives only appends that already
match its log, and the reply is built here: it reports how far this log is known to match the leader's, and no further.
appends.py decides; this module delivers and replies.
"""

from typing import Any

from pyswarm.manager.raft.disk.wal import JournalDamaged
from pyswarm.manager.raft.guard.appends import Rewind, Suffix, check_append, fit
from pyswarm.manager.raft.guard.core import RaftNode, changing_membership
from pyswarm.manager.raft.guard.electing import Electing
from pyswarm.manager.raft.guard.exchange import Exchange
from pyswarm.manager.raft.guard.snapshot_traffic import SnapshotIntake
from pyswarm.manager.raft.records.codec import Append, AppendReply, BadMessage, Heartbeat, HeartbeatReply, SnapshotPiece
from pyswarm.proto.errors import Internal


class Following:
    def __init__(self, exchange: Exchange, electing: Electing, intake: SnapshotIntake) -> None:
        self._exchange = exchange
        self._electing = electing
        self._intake = intake

    def hear(self, node: RaftNode, message: Append | Heartbeat | SnapshotPiece) -> None:
        """Handle a message from `node`, the leader of a term that is not older than this member's.

        Raises:
            BadMessage: no leader would send this.
            LogDiverged, JournalDamaged, Internal: this member must stop.
        """
        exchange = self._exchange
        if isinstance(message, Append):
            check_append(message)
        elif isinstance(message, Heartbeat) and message.match > exchange.journal.last_index:
            raise JournalDamaged(
                f"this manager has acknowledged entry {message.match} and holds none beyond "
                f"{exchange.journal.last_index}: its disk was set back, or has lost what it had taken"
            )
        if message.term == exchange.term and exchange.core.is_leader:
            if node.id not in exchange.nodes:
                # This group did not elect the sender, so its leader need not stop.
                raise BadMessage(f"{node.id} is no member here and claims to lead in term {exchange.term}")
            raise Internal(f"two leaders in term {exchange.term}: this member and {node.id}")
        self._electing.leader_heard()
        if isinstance(message, Append) and not self._intake.is_installing:
            self._on_append(node, message)
            return
        exchange.deliver(node, self._sign_of_life(message.term))
        if isinstance(message, Heartbeat):
            exchange.post_term(node.id, HeartbeatReply(exchange.term, message.round))
        elif isinstance(message, SnapshotPiece):
            self._intake.take(node, message)

    def _sign_of_life(self, term: int) -> dict[str, Any]:
        """Return an append that shows the core only who leads. It carries the local commit index."""
        committed = self._exchange.core.raftCommitIndex
        return {"type": "append_entries", "term": term, "commit_index": committed, "entries": []}

    def _on_append(self, node: RaftNode, message: Append) -> None:
        exchange = self._exchange
        step: Rewind | Suffix = Rewind(1)
        if not self._intake.is_virgin:
            step = fit(message, exchange.journal, committed=exchange.committed, rules=exchange.rules)
        if isinstance(step, Rewind):
            exchange.deliver(node, self._sign_of_life(message.term))
            refusal = AppendReply(exchange.term, message.sequence, step.next_index, is_success=False)
            exchange.promise(node.id, refusal)
            return
        with changing_membership():
            exchange.deliver(node, self._fitted(message, step))
        if exchange.term != message.term or exchange.journal.last_index < step.covered:
            raise Internal(f"the core did not take the append of entries up to {step.covered}")
        exchange.promise(node.id, AppendReply(exchange.term, message.sequence, step.covered + 1, is_success=True))

    def _fitted(self, message: Append, step: Suffix) -> dict[str, Any]:
        """Rule `bound_commit` (S1): cap the commit index at the verified prefix, beyond which the local entries may
        differ from the leader's.
        """
        commit = min(message.commit, step.covered) if self._exchange.rules.bound_commit else message.commit
        return {
            "type": "append_entries",
            "term": message.term,
            "commit_index": commit,
            "prevLogIdx": step.prev_index,
            "prevLogTerm": step.prev_term,
            "entries": list(step.entries),
        }
