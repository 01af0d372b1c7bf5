"""Disaster recovery: read a Raft group's state from disk, and write it as the initial state of a new group.

This bypasses consensus: the operator has decided that the other members will not return. The whole log is applied,
including entries not known to be committed, because acknowledged writes may be among them and no other member is left
to contradict them. The manager must not be running.
"""

from contextlib import closing
from pathlib import Path

from pyswarm.common.atomic_file import sync_directory
from pyswarm.common.entropy import SYSTEM_ENTROPY, Entropy
from pyswarm.manager.raft.disk.journal import Journal, decode_frame
from pyswarm.manager.raft.disk.snapshots import SnapshotHeader, SnapshotStore
from pyswarm.manager.raft.disk.state import FIRST_INDEX
from pyswarm.manager.raft.disk.wal import Wal
from pyswarm.manager.raft.port import Member, StateMachine
from pyswarm.manager.raft.records.commands import NOOP_COMMAND, REGULAR, decode_batch
from pyswarm.manager.raft.records.settings import RaftSettings
from pyswarm.manager.sealing.sealer import Sealer
from pyswarm.proto.errors import FailedPrecondition


def replay_state(directory: Path, *, sealer: Sealer, machine: StateMachine) -> tuple[int, int]:
    """Apply the whole log on this disk to `machine`; return (index, term) of its last entry. Blocking.

    Raises:
        FailedPrecondition: there is no state.
        JournalDamaged, RaftSnapshotDamaged: the state is corrupt; includes a remedy.
    """
    newest = SnapshotStore(directory / "snapshots", sealer).open_newest()
    if newest is None:
        raise FailedPrecondition(
            f"there is no cluster state in {directory}", remedy="Restore a backup: `pyswarm restore FILE`."
        )
    header, reader = newest
    with closing(reader):
        machine.restore(header.index, reader.chunks())
    journal = _journal(directory, sealer)
    journal.begin_at_snapshot(header.before, header.last)
    for command, index, _ in journal[:]:
        if index > header.index and command[0] == REGULAR:
            for payload in decode_batch(command):
                machine.apply(index, payload)
    return journal.last_index, max(journal.last_term, journal.getCurrentTerm())


def _journal(directory: Path, sealer: Sealer) -> Journal:
    wal = Wal(directory / "journal", sealer, segment_bytes=RaftSettings().segment_bytes)
    journal = Journal()
    journal.replay([decode_frame(content) for _, content in wal.recover()])
    wal.close()
    return journal


def write_initial_state(
    directory: Path,
    *,
    sealer: Sealer,
    member: Member,
    machine: StateMachine,
    index: int,
    term: int,
    entropy: Entropy = SYSTEM_ENTROPY,
) -> None:
    """Write the state of a group whose only member is `member` into an empty `directory`. Blocking.

    `machine` holds the state at `index`; `term` is above every term the member has voted in. Raises OSError.
    """
    assert index >= FIRST_INDEX, "a group begins with two entries"
    directory.mkdir(parents=True, mode=0o700)
    before, last = ((NOOP_COMMAND, i, term) for i in (index - 1, index))
    snapshots = SnapshotStore(directory / "snapshots", sealer, entropy)
    snapshots.prepare()
    snapshots.write(SnapshotHeader(before, last, (member,)), machine.snapshot())
    journal = Journal()
    journal.begin_at_snapshot(before, last)
    journal.setCurrentTerm(term, None)
    staged = journal.take()
    wal = Wal(directory / "journal", sealer, segment_bytes=RaftSettings().segment_bytes, entropy=entropy)
    list(wal.recover())  # creates the journal's folder
    wal.append(staged.content, staged.mark)
    wal.close()
    sync_directory(directory)
