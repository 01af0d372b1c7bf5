"""Snapshot transfer between members: the leader's sending side and the follower's receiving side.

The core's built-in snapshot stream is never used, because it has no offsets and is acknowledged before it is loaded
(S11, S15). During a transfer, the leader's core sees the follower as disconnected. The follower's core switches to the
snapshot only once it is durable and restored. Chunks and streams are in install.py.
"""

from pyswarm.common.entropy import Entropy
from pyswarm.manager.raft.disk.snapshots import RaftSnapshotDamaged, SnapshotHeader, SnapshotStore
from pyswarm.manager.raft.guard.context import GuardContext
from pyswarm.manager.raft.guard.core import PLACEHOLDER_NODE, RaftNode
from pyswarm.manager.raft.guard.install import FramePrefetcher, SnapshotReceiver, SnapshotSender
from pyswarm.manager.raft.guard.progress import FollowerProgress
from pyswarm.manager.raft.records.codec import BadMessage, SnapshotChunk, SnapshotReply
from pyswarm.proto.errors import Internal


class OutgoingSnapshots:
    """The leader's side."""

    def __init__(self, context: GuardContext, snapshots: SnapshotStore, entropy: Entropy) -> None:
        self._context = context
        self._snapshots = snapshots
        self._entropy = entropy

    def begin(self, raft_id: str, progress: FollowerProgress) -> None:
        """Start a transfer in place of the core's. Marking the follower disconnected ends the core's send loop."""
        self._context.mark_disconnected(raft_id)
        if progress.snapshot is None:
            stream = int.from_bytes(self._entropy.bytes(6), "big")
            frames = FramePrefetcher(self._snapshots, self._context.host.run_in_thread)
            progress.snapshot = SnapshotSender(frames, stream=stream, now=self._context.now)
        self.advance(raft_id, progress)

    def advance(self, raft_id: str, progress: FollowerProgress) -> None:
        """Send the chunks that fit the window, and abandon a stalled stream."""
        if progress.snapshot is not None and progress.snapshot.is_stalled(self._context.now):
            progress.end_snapshot()
        if progress.snapshot is not None:
            try:
                chunks = progress.snapshot.next_chunks(self._context.term, self._context.now)
            except (OSError, RaftSnapshotDamaged) as error:
                progress.end_snapshot()
                self._context.host.replace_snapshot(error)
                return
            for chunk in chunks:
                self._context.post(raft_id, chunk)
            probe = progress.snapshot.probe(self._context.term, self._context.now)
            if probe is not None:
                self._context.post(raft_id, probe)

    def drop_if_obsolete(self, progress: FollowerProgress) -> None:
        """Abandon a disconnected stream once the log is compacted past its snapshot: a newer one is needed anyway."""
        sender = progress.snapshot
        if sender is None or not sender.is_disconnected:
            return
        if sender.header is None or self._context.journal.term_at(sender.header.index) is None:
            progress.end_snapshot()

    def answered(self, raft_id: str, progress: FollowerProgress, reply: SnapshotReply) -> None:
        sender = progress.snapshot
        if reply.installed_index:
            progress.match = max(progress.match, reply.installed_index)
            progress.sent_to = max(progress.sent_to, progress.match)
            if sender is not None and sender.header is not None and reply.installed_index >= sender.header.index:
                progress.end_snapshot()
        elif sender is not None and reply.stream == sender.stream:
            if sender.has_follower_restarted(reply.received):
                progress.end_snapshot()
                return
            for chunk in sender.acknowledged(reply.received, self._context.now):
                self._context.post(raft_id, chunk)
            self.advance(raft_id, progress)


class IncomingSnapshots:
    """The follower's side."""

    def __init__(self, context: GuardContext, snapshots: SnapshotStore) -> None:
        self._context = context
        self._receiver = SnapshotReceiver(snapshots, rules=context.rules)
        self.is_installing = False
        """A complete snapshot is being synced and restored; nothing else is accepted meanwhile."""
        self.installing_from: RaftNode | None = None
        """The leader, while the core loads its snapshot and drops the members that are not in it."""
        self.needs_first_snapshot = False
        """No snapshot yet: this member must be given one before it can take entries."""

    def take(self, node: RaftNode, chunk: SnapshotChunk) -> None:
        """Accept a chunk of the leader's stream, and reply with the number received. Raises BadMessage."""
        context, receiver = self._context, self._receiver
        if not self.is_installing:
            try:
                header = receiver.begins(chunk)
            except RaftSnapshotDamaged as error:
                # The corruption is in the message, not on the local disk, so this member need not stop.
                raise BadMessage(f"{node.id} sent an invalid snapshot: {error.message}") from error
            if header is not None:
                if self._is_redundant(header):
                    self._reply_already_held(node, chunk, header, received=1)
                    return
                receiver.start(chunk, header)
            elif receiver.take(chunk):
                assert receiver.header is not None
                if self._is_redundant(receiver.header):
                    # Appends have meanwhile delivered its entries, and perhaps later ones that must not be discarded.
                    self._reply_already_held(node, chunk, receiver.header, received=receiver.received)
                    receiver.abort()
                    return
                self._install(node, chunk)
        if receiver.is_current(chunk):
            context.post(node.id, SnapshotReply(context.term, chunk.stream, receiver.received))

    def _install(self, node: RaftNode, chunk: SnapshotChunk) -> None:
        """Rule `restore_before_answer` (S11): installation is acknowledged in `installed`, not here."""
        self.is_installing = True
        header, writer = self._receiver.hand_over()
        if not self._context.rules.restore_before_answer:
            early = SnapshotReply(self._context.term, chunk.stream, self._receiver.received, header.index)
            self._context.post(node.id, early)
        self._context.host.install(header, writer)

    def _reply_already_held(
        self, node: RaftNode, chunk: SnapshotChunk, header: SnapshotHeader, *, received: int
    ) -> None:
        reply = SnapshotReply(self._context.term, chunk.stream, received, installed_index=header.index)
        self._context.post_when_durable(node.id, reply)

    def _is_redundant(self, header: SnapshotHeader) -> bool:
        """Whether the log already has everything in the snapshot. Installing it would discard the later entries."""
        if self.needs_first_snapshot:
            return False
        journal = self._context.journal
        return header.index <= self._context.committed or journal.term_at(header.index) == header.term

    def installed(self, header: SnapshotHeader) -> None:
        """The snapshot is durable and restored: switch the core to it, and reply to the leader."""
        context = self._context
        leader = context.core.known_leader or PLACEHOLDER_NODE
        install = {
            "type": "append_entries",
            "term": context.term,
            "commit_index": context.core.raftCommitIndex,
            # Makes the core call the deserializer; the data was transferred separately.
            "serialized": (b"", True, True),
        }
        self.installing_from = leader
        context.deliver(leader, install)
        self.installing_from = None
        if context.core.raftLastApplied != header.index or context.journal.last_index != header.index:
            raise Internal(f"the core did not begin from the snapshot of entry {header.index}")
        self.is_installing = self.needs_first_snapshot = False
        self._receiver.abort()
        # This reply makes the leader resume appends. It may be a different leader by now.
        if leader != PLACEHOLDER_NODE:
            context.post_when_durable(leader.id, SnapshotReply(context.term, 0, 0, installed_index=header.index))

    def abort(self) -> None:
        self._receiver.abort()
