"""Leader message handling: send appends, process replies, and send heartbeats to paused followers.

The core tracks each follower's next index, based on replies that this module passes to it in its format. Per-follower
state, and which replies count, are in progress.py.
"""

from typing import Any

from pyswarm.manager.raft.guard.context import GuardContext
from pyswarm.manager.raft.guard.core import RaftNode
from pyswarm.manager.raft.guard.elections import STALL_GRACE_SECONDS
from pyswarm.manager.raft.guard.progress import NO_APPEND, FollowerProgress
from pyswarm.manager.raft.guard.snapshot_traffic import OutgoingSnapshots
from pyswarm.manager.raft.records.codec import AppendReply, Heartbeat, HeartbeatReply, Message, SnapshotReply
from pyswarm.manager.raft.records.membership import majority

DISK_STALL_SECONDS = 10.0
"""A leader whose disk completes no write for this long steps down: it cannot commit, but another member could."""


class LeaderHandler:
    def __init__(self, context: GuardContext, feed: OutgoingSnapshots) -> None:
        self._context = context
        self._feed = feed
        self._round = 0
        self._last_append = NO_APPEND
        """The last append sent to any follower."""

    # -- gaining and losing leadership

    def elected(self) -> None:
        for raft_id in self._context.nodes:
            self.add(raft_id)
        self._context.mark_linked_connected()

    def add(self, raft_id: str) -> None:
        """Start tracking the progress of `raft_id`. Resets it when a learner becomes a voter."""
        self.drop(raft_id)
        self._context.progress[raft_id] = FollowerProgress(self._context.now, rules=self._context.rules)

    def drop(self, raft_id: str) -> None:
        progress = self._context.progress.pop(raft_id, None)
        if progress is not None:
            progress.end_snapshot()

    def resign(self) -> None:
        for raft_id in list(self._context.progress):
            self.drop(raft_id)

    def discount_stall(self, seconds: float) -> None:
        for progress in self._context.progress.values():
            progress.heard_at = min(progress.heard_at + seconds, self._context.now)
            if progress.snapshot is not None:
                progress.snapshot.discount_stall(seconds, self._context.now)

    # -- heartbeat rounds, which reads wait for

    def begin_round(self) -> int:
        """Send every follower a heartbeat; return the number that `confirmed_round` must reach."""
        self._round += 1
        for raft_id, progress in self._context.progress.items():
            self._send_heartbeat(raft_id, progress)
        return self._round

    @property
    def confirmed_round(self) -> int:
        """The last round that a majority has answered. This member was still the leader when that round began."""
        answered = sorted((self._round, *(p.round for _, p in self._context.voters)), reverse=True)
        return answered[majority(len(answered)) - 1]

    def hears_majority(self, seconds: float, now: float) -> bool:
        """Whether a majority, including this member, has responded within the last `seconds`."""
        voters = self._context.voters
        heard = 1
        for _, progress in voters:
            if now - progress.heard_at <= seconds:
                heard += 1
        return heard >= majority(len(voters) + 1)

    # -- outgoing messages

    def send_append(self, raft_id: str, message: dict[str, Any]) -> None:
        """Translate the core's append. Rule `limit_in_flight` (S16) pauses a follower whose window is full."""
        context = self._context
        progress = context.progress[raft_id]
        if "serialized" in message:
            self._feed.begin(raft_id, progress)
            self._send_heartbeat(raft_id, progress)
            return
        assert "transmission" not in message, "no entry is larger than a batch"
        if not progress.in_flight:
            progress.answered_at = context.now
        append = self._last_append = progress.next_append(
            message["term"],
            message["commit_index"],
            (message["prevLogIdx"], message["prevLogTerm"]),
            tuple(message["entries"]),
            now=context.now,
            latest=self._last_append,
        )
        context.post(raft_id, append)
        if progress.is_window_full:
            context.mark_disconnected(raft_id)

    @property
    def has_commit_update(self) -> bool:
        """Whether an unpaused follower has not been sent the latest commit index."""
        context = self._context
        committed = context.core.raftCommitIndex
        return any(p.sent_commit < committed and id in context.connected_peers for id, p in context.progress.items())

    def send_commit_update(self) -> None:
        """Send the commit index to followers that have not received it with an entry."""
        context = self._context
        committed = context.core.raftCommitIndex
        if any(
            p.needs_commit_update(committed, context.now) and id in context.connected_peers
            for id, p in context.progress.items()
        ):
            context.core.send_appends()

    def tick(self) -> None:
        """Send heartbeats to followers that are paused or have not replied recently.

        A reply to an append waits for the follower's disk, but a heartbeat reply does not. A follower with a stalled
        disk thus still shows that it is alive, and does not cost the leader its quorum.
        """
        context = self._context
        for raft_id, progress in context.progress.items():
            self._feed.drop_if_obsolete(progress)
            if raft_id not in context.linked:
                continue
            self._feed.advance(raft_id, progress)
            if progress.is_unanswered(context.now):
                progress.link_lost()
            is_replicating = raft_id in context.connected_peers
            idle_since = (
                max(progress.heartbeat_sent_at, progress.heard_at) if is_replicating else progress.heartbeat_sent_at
            )
            if context.now - idle_since >= context.settings.heartbeat_seconds * (2 if is_replicating else 1):
                self._send_heartbeat(raft_id, progress)
            if context.settings.heartbeat_seconds * 2 <= context.now - progress.heard_at < STALL_GRACE_SECONDS:
                self._count_tcp_acknowledgement(raft_id)
            context.mark_connected(raft_id)

    def _count_tcp_acknowledgement(self, raft_id: str) -> None:
        """A silent follower whose kernel acknowledges data is only stalled: count it for check quorum.

        Commits and reads still need its replies.
        """
        context = self._context
        if raft_id in context.nodes and not self._is_disk_stalled:
            context.core.note_contact(context.nodes[raft_id], seconds_ago=context.network.seconds_since_ack(raft_id))

    @property
    def _is_disk_stalled(self) -> bool:
        return self._context.now - self._context.disk_progress_at > DISK_STALL_SECONDS

    def _send_heartbeat(self, raft_id: str, progress: FollowerProgress) -> None:
        progress.heartbeat_sent_at = self._context.now
        self._context.post(raft_id, Heartbeat(self._context.term, self._round, progress.match))

    # -- replies

    def on_reply(self, node: RaftNode, message: Message) -> bool:
        """Handle a reply, and return whether the core needs a tick. Acknowledging a committed entry needs none."""
        context = self._context
        progress = context.progress[node.id]
        was_connected = node.id in context.connected_peers
        progress.heard_at = context.now
        rewind = None
        if isinstance(message, AppendReply):
            progress.answered_at = context.now
            rewind = progress.answered(message)
            if rewind is not None and message.next_index <= progress.match:
                # Either the reply is late, or the follower lost acknowledged entries. A heartbeat detects the loss.
                self._send_heartbeat(node.id, progress)
        elif isinstance(message, HeartbeatReply):
            progress.round = max(progress.round, message.round)
            if progress.snapshot is not None:
                progress.snapshot.heard(context.now)
        elif isinstance(message, SnapshotReply):
            self._feed.answered(node.id, progress, message)
        if self._is_disk_stalled:
            # The core steps down once it receives no more replies (check quorum).
            return False
        is_reported = self._report_match(node, progress)
        if rewind is not None or not is_reported:
            # Any reply counts for check quorum, and a rewind also sets the next index.
            next_index = progress.match + 1 if rewind is None else rewind
            self._report_to_core(node, next_index, is_rewind=rewind is not None)
        context.mark_connected(node.id)
        needs_tick = not isinstance(message, AppendReply) or rewind is not None or not was_connected
        return needs_tick or progress.reported > context.committed

    @property
    def may_commit(self) -> bool:
        committed = self._context.committed
        return any(progress.reported > committed for progress in self._context.progress.values())

    def report_matches(self) -> None:
        """The local durable index has advanced: report the acknowledgements that were waiting only for that."""
        for raft_id, progress in list(self._context.progress.items()):
            self._report_match(self._context.peer(raft_id), progress)

    def _report_match(self, node: RaftNode, progress: FollowerProgress) -> bool:
        """Rule `count_own_copy_when_durable` (S14): report a follower's match index, capped at the local durable index.

        Return whether it advanced.

        The core always counts the leader's copy. As long as it sees no follower ahead of the local disk, it commits
        nothing that is not durable here too.
        """
        match = progress.match
        if self._context.rules.count_own_copy_when_durable:
            match = min(match, self._context.journal.durable_index)
        if match <= progress.reported:
            return False
        progress.reported = match
        self._report_to_core(node, match + 1, is_success=True)
        return True

    def _report_to_core(
        self, node: RaftNode, next_index: int, *, is_rewind: bool = False, is_success: bool = False
    ) -> None:
        reply = {"type": "next_node_idx", "next_node_idx": next_index, "reset": is_rewind, "success": is_success}
        self._context.deliver(node, reply)
