"""Snapshots on disk: complete, verified and synced, or as if they had never been begun."""

import threading
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyswarm.manager.raft.disk.files import RealDisk
from pyswarm.manager.raft.disk.snapshots import RaftSnapshotDamaged, SnapshotHeader, SnapshotStore
from pyswarm.manager.raft.disk.throttle import Throttle
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.commands import NOOP_COMMAND
from pyswarm.manager.sealing.sealer import Sealer

SEALER = Sealer(b"d" * 32)
CHUNKS = [b"one" * 100, b"two", b"three" * 50]


def header(index: int) -> SnapshotHeader:
    members = (Member("raft-1", "node-1", "a:1", "a:2"),)
    return SnapshotHeader((NOOP_COMMAND, index - 1, 1), (NOOP_COMMAND, index, 1), members)


def store(directory: Path, disk: RealDisk | None = None) -> SnapshotStore:
    made = SnapshotStore(directory, SEALER, disk=disk or RealDisk())
    made.prepare()
    return made


def read(directory: Path) -> tuple[int, list[bytes]]:
    found = store(directory).open_newest()
    assert found is not None
    newest, reader = found
    try:
        return newest.index, list(reader.chunks())
    finally:
        reader.close()


def test_a_newer_snapshot_replaces_an_older_one(tmp_path: Path) -> None:
    store(tmp_path).write(header(5), CHUNKS)
    store(tmp_path).write(header(9), CHUNKS[:1])
    assert read(tmp_path) == (9, CHUNKS[:1])
    assert len(list(tmp_path.iterdir())) == 1


class SnapshotReplacingDisk(RealDisk):
    """Another thread puts a newer snapshot in the place of the one that was just listed."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._is_done = False

    def names(self, directory: Path) -> list[str]:
        listed = super().names(directory)
        if listed and not self._is_done:
            self._is_done = True
            store(self._directory).write(header(9), CHUNKS[:1])
        return listed


def test_a_snapshot_replaced_during_lookup_is_no_failure(tmp_path: Path) -> None:
    """A leader that reads the newest for a follower writes the next one in another thread."""
    store(tmp_path).write(header(5), CHUNKS)
    found = SnapshotStore(tmp_path, SEALER, disk=SnapshotReplacingDisk(tmp_path)).open_newest()
    assert found is not None
    newest, reader = found
    reader.close()
    assert newest.index == 9


def test_the_salts_are_those_of_the_snapshots_that_are_there_when_one_is_replaced_meanwhile(tmp_path: Path) -> None:
    store(tmp_path).write(header(5), CHUNKS)
    found = SnapshotStore(tmp_path, SEALER, disk=SnapshotReplacingDisk(tmp_path)).salts()
    assert found == store(tmp_path).salts()
    assert len(found) == 1


def test_a_snapshot_that_cannot_be_read_again_replaces_nothing(tmp_path: Path) -> None:
    class Lying(RealDisk):
        def write(self, descriptor: int, data: bytes | bytearray, offset: int) -> None:
            altered = bytearray(data)
            altered[-20] ^= 1
            super().write(descriptor, altered, offset)

    store(tmp_path).write(header(5), CHUNKS)
    with pytest.raises(RaftSnapshotDamaged, match="byte"):
        store(tmp_path, Lying()).write(header(9), CHUNKS)
    assert read(tmp_path) == (5, CHUNKS)
    assert len(list(tmp_path.iterdir())) == 1


def test_a_write_that_fails_leaves_the_older_one(tmp_path: Path) -> None:
    class Full(RealDisk):
        def write(self, descriptor: int, data: bytes | bytearray, offset: int) -> None:
            raise OSError(28, "No space left on device")

    store(tmp_path).write(header(5), CHUNKS)
    with pytest.raises(OSError, match="No space"):
        store(tmp_path, Full()).write(header(9), CHUNKS)
    assert read(tmp_path) == (5, CHUNKS)


def test_a_temporary_file_left_by_a_crash_is_removed(tmp_path: Path) -> None:
    writer = store(tmp_path).new_writer(header(5))
    assert list(tmp_path.iterdir())
    store(tmp_path)
    assert list(tmp_path.iterdir()) == []
    writer.abort()


@pytest.mark.long
@given(st.data())
def test_no_altered_byte_goes_unnoticed(tmp_path_factory: pytest.TempPathFactory, data: st.DataObject) -> None:
    directory = tmp_path_factory.mktemp("snapshot")
    store(directory).write(header(5), CHUNKS)
    (path,) = directory.iterdir()
    content = bytearray(path.read_bytes())
    at = data.draw(st.integers(0, len(content) - 1))
    if data.draw(st.booleans()):
        content[at] ^= data.draw(st.integers(1, 255))
    else:
        del content[at:]
    path.write_bytes(content)
    with pytest.raises(RaftSnapshotDamaged) as refused:
        read(directory)
    assert refused.value.remedy


def test_a_hurried_throttle_no_longer_pauses() -> None:
    pace = Throttle(share=0.000_000_1)
    pace.begin()
    pace.unthrottle()
    worker = threading.Thread(target=_work, args=(pace,))
    worker.start()
    worker.join(10)
    assert not worker.is_alive()


def test_hurry_ends_a_pause_at_once() -> None:
    pace = Throttle(share=0.000_000_1)
    worker = threading.Thread(target=_work, args=(pace,))
    worker.start()
    pace.unthrottle()
    worker.join(10)
    assert not worker.is_alive()


def _work(pace: Throttle) -> None:
    pace.begin()
    for number in range(200):
        sum(range(number * 50))
        pace.pause_if_due()
