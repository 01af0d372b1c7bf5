"""A member's persistent Raft state: the journal, snapshots, and the membership that they imply.

    <directory>/journal/    the write-ahead log (wal.py)
    <directory>/snapshots/  Raft snapshots (snapshots.py), and a marker file that tells the core that one exists
    <directory>/removed     exists once this node was removed from the cluster; names the manager that reported it

The first manager starts with a snapshot of the empty state, with itself as the only member. Membership is therefore
always a snapshot plus the changes after it, and a joining member always starts from a snapshot too.
"""

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from pyswarm.common.entropy import Entropy
from pyswarm.common.stored_paths import list_matching
from pyswarm.manager.raft.disk.files import REAL_DISK, Disk
from pyswarm.manager.raft.disk.journal import Add, Frame, Journal, decode_frame
from pyswarm.manager.raft.disk.snapshots import SnapshotHeader, SnapshotStore, SnapshotWriter
from pyswarm.manager.raft.disk.wal import JournalDamaged, Wal
from pyswarm.manager.raft.port import Member, StateMachine
from pyswarm.manager.raft.records import membership
from pyswarm.manager.raft.records.commands import NOOP_COMMAND
from pyswarm.manager.raft.records.rules import ALL_RULES, Rules
from pyswarm.manager.raft.records.settings import RaftSettings
from pyswarm.manager.sealing.sealer import Sealer

FIRST_INDEX = 2
"""Index of the first manager's empty snapshot. The core requires two entries up to it, which are no-ops."""

_MARKER = "present"


class Members:
    """The membership according to the snapshot and the log, including the raft ids of removed members."""

    def __init__(self, journal: Journal, rules: Rules = ALL_RULES) -> None:
        self._journal = journal
        self._rules = rules
        # If a test disables the rule `members_from_log`, changes beyond the commit index at startup are ignored.
        self._ignored_indexes = range(journal.getRaftCommitIndex() + 1, journal.last_index + 1)
        self._base: dict[str, Member] = {}
        self._base_index = 0
        self._cache_key = (-1, -1)
        self._present: dict[str, Member] = {}
        self._base_removed: tuple[str, ...] = ()
        self._removed: frozenset[str] = frozenset()
        self._reported_key = (-1, -1)

    def rebase(self, header: SnapshotHeader) -> None:
        """Use a snapshot as the new base."""
        self._refresh()
        self._base = {member.raft_id: member for member in header.members}
        self._base_index = header.index
        self._base_removed = header.removed

    def present(self) -> dict[str, Member]:
        """Return the members by raft id; without a snapshot, the initial peers."""
        self._refresh()
        return self._present

    def at(self, index: int) -> dict[str, Member]:
        """Return the members as of the entry at `index`, which must not precede the snapshot."""
        return membership.after(self._base, self._journal.changes, beyond=self._base_index, up_to=index)

    def removed_at(self, index: int) -> tuple[str, ...]:
        """Return the raft ids removed up to the entry at `index`, oldest first. It must not precede the snapshot."""
        changes = self._journal.changes
        return membership.removed_after(self._base_removed, changes, beyond=self._base_index, up_to=index)

    def known(self, raft_id: str) -> Member | None:
        return self.present().get(raft_id)

    def was_removed(self, raft_id: str) -> bool:
        """Whether a change in the log, or before its snapshot, removed that member; ids are never reused."""
        self._refresh()
        is_removed = raft_id in self._removed and raft_id not in self._present
        return is_removed and self._rules.refuse_removed

    def last_change_index(self) -> int:
        changes = self._journal.changes
        return changes[-1][0] if changes else 0

    def has_changed(self) -> bool:
        """Return whether the membership may have changed since the previous call."""
        self._refresh()
        changed, self._reported_key = self._reported_key != self._cache_key, self._cache_key
        return changed

    def _refresh(self) -> None:
        cache_key = (self._journal.changes_version, self._base_index)
        if cache_key == self._cache_key:
            return
        self._cache_key = cache_key
        changes = self._journal.changes
        if not self._rules.members_from_log:
            changes = tuple(change for change in changes if change[0] not in self._ignored_indexes)
        self._removed = frozenset(membership.removed_after(self._base_removed, changes, beyond=self._base_index))
        if self._base_index:
            self._present = membership.after(self._base, changes, beyond=self._base_index)
        else:
            self._present = {member.raft_id: member for member in self._journal.peers}


class DiskState:
    def __init__(
        self,
        *,
        directory: Path,
        journal: Journal,
        wal: Wal,
        snapshots: SnapshotStore,
        machine: StateMachine,
        rules: Rules = ALL_RULES,
        disk: Disk = REAL_DISK,
        sealer: Sealer,
        entropy: Entropy,
    ) -> None:
        self.journal = journal
        self.wal = wal
        self.snapshots = snapshots
        self.members = Members(journal, rules)
        self.header: SnapshotHeader | None = None
        """The header of the newest snapshot; None until this member has received its first one."""
        self.marker = directory / "snapshots" / _MARKER
        self.bytes_at_snapshot = 0
        self._machine = machine
        self._disk = disk
        self._sealer = sealer
        self._entropy = entropy
        self._removed = directory / "removed"
        self.removed_by = self._read_removal()
        """The node id of the manager that reported this node's removal from the cluster, or ""."""

    def rotate_key(self) -> None:
        """Encrypt with a new data key from now on. Blocking; call it in the thread that appends to the journal."""
        self._sealer.rotate(self._entropy)
        self.wal.end_segment()

    def remove_covered(self, first_index: int) -> None:
        """Delete the segments whose entries all lie below `first_index`, and forget the data keys that no file needs.

        Blocking; call it in the thread that appends to the journal.
        """
        self.wal.remove_below(first_index)
        if self._sealer.key_count > 1:
            self._sealer.forget_unused(lambda: [*self.wal.salts, *self.snapshots.salts()])

    @property
    def older_keys(self) -> int:
        """How many data keys there are besides the one that new files are sealed under."""
        return self._sealer.key_count - 1

    def note_removal(self, by_node_id: str) -> None:
        """Durably record that a manager reported this node's removal. Blocking; writes at most once."""
        if self.removed_by:
            return
        self.removed_by = by_node_id
        descriptor = self._disk.create(self._removed, 0)
        try:
            self._disk.write(descriptor, by_node_id.encode(), 0)
            self._disk.sync(descriptor)
        finally:
            self._disk.close(descriptor)
        self._disk.sync_directory(self._removed.parent)

    def _read_removal(self) -> str:
        if self._removed.name not in self._disk.names(self._removed.parent):
            return ""
        descriptor = self._disk.open(self._removed)
        try:
            content = self._disk.read(descriptor, self._disk.size(descriptor), 0)
        finally:
            self._disk.close(descriptor)
        # The file's existence is what counts: a crash may have happened before its content was written.
        return content.decode(errors="replace") or "unknown"

    def snapshot_taken(self, header: SnapshotHeader) -> None:
        """Record a snapshot that was written or received and is now on disk.

        It is ignored if a newer one was received while it was being written.
        """
        if self.header is None or header.index > self.header.index:
            self.header = header
            self.members.rebase(header)

    def restore_received(self, header: SnapshotHeader, writer: SnapshotWriter) -> None:
        """Sync a received snapshot and restore the state machine from it; only then rename it into place.

        Blocking. The order matters: a snapshot that cannot be restored must not be found at the next start.
        """
        temporary_path = writer.sync()
        try:
            _, reader = self.snapshots.open_temporary(temporary_path)
            with closing(reader):
                self._machine.restore(header.index, reader.chunks())
        except BaseException:
            writer.abort()
            raise
        writer.publish()
        self.snapshots.delete_before(header.index)


def has_state(directory: Path) -> bool:
    """Whether a group's state exists. A member that never received a snapshot has none."""
    snapshots = list_matching(directory / "snapshots", "snapshot-*")
    return any(path.name.removeprefix("snapshot-").isdecimal() for path in snapshots)


def has_journal(directory: Path) -> bool:
    """Whether a member has run in `directory`. Its journal holds its votes and acknowledged entries."""
    return any(list_matching(directory / "journal", "*.wal"))


def open_state(
    directory: Path,
    *,
    sealer: Sealer,
    member: Member,
    members: Sequence[Member],
    machine: StateMachine,
    settings: RaftSettings,
    entropy: Entropy,
    disk: Disk = REAL_DISK,
) -> DiskState:
    """Read the disk and restore `machine`, creating the initial state if there is none. Blocking.

    Raises:
        JournalDamaged, RaftSnapshotDamaged: the state is corrupt; includes a remedy.
    """
    disk.make_directory(directory)
    snapshots = SnapshotStore(directory / "snapshots", sealer, entropy, disk=disk)
    snapshots.prepare()
    wal = Wal(directory / "journal", sealer, segment_bytes=settings.segment_bytes, disk=disk, entropy=entropy)
    journal = Journal(tail_entries=settings.snapshot_tail_entries, tail_bytes=settings.snapshot_tail_bytes)
    frames: list[Frame] = []
    for segment, content in wal.recover():
        frame = decode_frame(content)
        frames.append(frame)
        wal.set_mark(segment, max((o.index for o in frame.operations if isinstance(o, Add)), default=0))
    journal.replay(frames)
    state = DiskState(
        directory=directory, journal=journal, wal=wal, snapshots=snapshots, machine=machine,
        rules=settings.rules, disk=disk, sealer=sealer, entropy=entropy,
    )  # fmt: skip

    newest = snapshots.open_newest()
    if newest is None and not frames and tuple(members) == (member,):
        snapshots.write(_first_header(member), machine.snapshot())
        newest = snapshots.open_newest()
    if newest is None:
        _prepare_to_join(state, members, is_new=not frames)
    else:
        header, reader = newest
        with closing(reader):
            if not frames and header.index > FIRST_INDEX:
                raise JournalDamaged(f"{directory} holds a snapshot but no journal: this member's votes are lost")
            machine.restore(header.index, reader.chunks())
        journal.begin_at_snapshot(header.before, header.last)
        state.snapshot_taken(header)
        state.marker.touch()
    return state


def _first_header(member: Member) -> SnapshotHeader:
    before, last = ((NOOP_COMMAND, index, 0) for index in (FIRST_INDEX - 1, FIRST_INDEX))
    return SnapshotHeader(before, last, (member,))


def _prepare_to_join(state: DiskState, members: Sequence[Member], *, is_new: bool) -> None:
    state.marker.unlink(missing_ok=True)
    if is_new:
        state.journal.set_initial_peers(tuple(members))
    elif state.journal.last_index >= FIRST_INDEX:
        raise JournalDamaged("the snapshot that precedes the journal is missing")
