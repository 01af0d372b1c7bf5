"""A member refuses to run on part of its state, and a snapshot that fails replaces none of it."""

import asyncio
import errno
import shutil
from collections.abc import Iterable
from pathlib import Path

import pytest
from lib.raft.raft_lab import SETTINGS, LabMember, Ledger, caught_up, raft_lab
from lib.util.timeouts import TIMEOUT_SECONDS, eventually
from msgspec.structs import replace

from pyswarm.manager.raft.disk.snapshots import SnapshotWriter
from pyswarm.manager.raft.disk.wal import JournalDamaged, Wal
from pyswarm.proto.errors import Internal

pytestmark = pytest.mark.long

COMPACTING = replace(SETTINGS, snapshot_entries=5, snapshot_tail_entries=1, segment_bytes=4096)
WRITES = [bytes([number]) * 1000 for number in range(20)]


async def write_all(leader: LabMember) -> int:
    """Return the index of the last write."""
    return [(await leader.engine.propose(payload))[0] for payload in WRITES][-1]


def snapshots_of(member: LabMember) -> list[str]:
    return sorted(path.name for path in member.directory.glob("raft/snapshots/snapshot-*"))


@pytest.mark.parametrize(
    ("folder", "message"), [("journal", "votes are lost"), ("snapshots", "precedes the journal is missing")]
)
async def test_a_member_that_has_lost_a_folder_does_not_start(tmp_path: Path, folder: str, message: str) -> None:
    async with raft_lab(tmp_path, 1, COMPACTING) as lab:
        (member,) = lab.members
        await write_all(member)
        await eventually(lambda: member.engine.report().snapshot_index > 5)
        await member.stop()
        shutil.rmtree(member.directory / "raft" / folder)
        for _ in range(2):  # the supervisor tries again
            with pytest.raises(JournalDamaged, match=message):
                await member.start((member.member,))


async def test_the_log_is_kept_while_snapshots_fail_and_compacted_when_one_succeeds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    failures: list[OSError] = []

    def fail(_writer: SnapshotWriter) -> None:
        failures.append(OSError(errno.ENOSPC, "No space left on device"))
        raise failures[-1]

    async with raft_lab(tmp_path, 1, COMPACTING) as lab:
        (member,) = lab.members
        first_snapshots, first_segment = snapshots_of(member), min(member.directory.glob("raft/journal/*.wal"))
        with monkeypatch.context() as patch:
            patch.setattr(SnapshotWriter, "sync", fail)
            await write_all(member)
            await eventually(lambda: len(failures) >= 1)
            last_index = await write_all(member)
            await eventually(lambda: len(failures) >= 2)  # so the first failure has been handled
            await member.stop()
        assert snapshots_of(member) == first_snapshots
        await member.start()
        await caught_up(member, last_index)
        assert member.ledger.entries == 2 * WRITES
        await eventually(lambda: not first_segment.exists())


async def test_a_received_snapshot_that_cannot_be_restored_is_not_found_at_the_next_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    restore = Ledger.restore

    def restore_only_own(ledger: Ledger, index: int, chunks: Iterable[bytes]) -> None:
        if index > 15:
            raise Internal("the state is of another format")
        restore(ledger, index, chunks)

    async with raft_lab(tmp_path, 3, COMPACTING) as lab:
        leader, (lagging, _) = await lab.leader(), await lab.followers()
        await lagging.stop()
        own_snapshots = snapshots_of(lagging)
        last_index = await write_all(leader)
        await eventually(lambda: leader.engine.report().snapshot_index > 15)
        with monkeypatch.context() as patch:
            patch.setattr(Ledger, "restore", restore_only_own)
            await lagging.start()
            task, lagging.task = lagging.task, None
            assert task is not None
            with pytest.raises(Internal, match="another format"):
                await asyncio.wait_for(task, TIMEOUT_SECONDS)
        assert snapshots_of(lagging) == own_snapshots
        await lagging.start()
        await caught_up(lagging, last_index)
        assert lagging.ledger.entries == WRITES


async def test_a_member_that_cannot_delete_old_segments_stops_and_loses_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_wal: Wal, _index: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    async with raft_lab(tmp_path, 1, replace(COMPACTING, snapshot_entries=1000)) as lab:
        (member,) = lab.members
        last_index = await write_all(member)
        await member.stop()
        with monkeypatch.context() as patch:
            patch.setattr(Wal, "remove_below", fail)
            await member.start(settings=COMPACTING)
            task, member.task = member.task, None
            assert task is not None
            with pytest.raises(Internal, match="failed to remove old journal segments"):
                await asyncio.wait_for(task, TIMEOUT_SECONDS)
        await member.start()
        await caught_up(member, last_index)
        assert member.ledger.entries == WRITES
