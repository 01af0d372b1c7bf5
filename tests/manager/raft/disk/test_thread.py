"""The disk thread: job order, error reporting and shutdown."""

import asyncio
import errno
import fcntl
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from lib.raft.raft_lab import RaftLab, caught_up, leads_on
from lib.util.timeouts import TIMEOUT_SECONDS, eventually

from pyswarm.manager.raft.disk.thread import DiskThread
from pyswarm.manager.raft.disk.wal import Wal
from pyswarm.manager.raft.records.settings import RaftSettings
from pyswarm.manager.sealing.sealer import Sealer

SEALER = Sealer(b"d" * 32)
DISK_BYTES = 64 * 1024 * 1024
FIFREEZE, FITHAW = 0xC0045877, 0xC0045878


def opened(directory: Path, *, segment_bytes: int = 1 << 20) -> Wal:
    wal = Wal(directory, SEALER, segment_bytes=segment_bytes)
    list(wal.recover())
    return wal


def read(directory: Path) -> list[bytes]:
    return [content for _, content in Wal(directory, SEALER, segment_bytes=1 << 20).recover()]


async def append(thread: DiskThread, wal: Wal, content: bytes, mark: int) -> None:
    """Append and wait for the callback; raise the error that it received."""
    done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def on_done(failure: BaseException | None) -> None:
        if failure is not None:
            done.set_exception(failure)
        else:
            done.set_result(None)

    thread.append(wal, content, mark, on_done)
    async with asyncio.timeout(TIMEOUT_SECONDS):
        await done


@pytest.mark.long
async def test_frames_and_jobs_are_done_in_the_order_in_which_they_were_given(tmp_path: Path) -> None:
    """Small segments: every few frames the thread has more to do than to write one."""
    thread, wal, loop = DiskThread(), opened(tmp_path, segment_bytes=400), asyncio.get_running_loop()
    sizes = []
    for number in range(60):
        written = asyncio.ensure_future(append(thread, wal, b"%03d" % number, number))
        await asyncio.sleep(0)
        # Given while the frame is under way, so it is there by then.
        size = loop.run_in_executor(thread, lambda: wal.used_bytes)
        if number % 7 == 3:
            ended = loop.run_in_executor(thread, wal.end_segment)
            await ended
        await written
        sizes.append(await size)
    await loop.run_in_executor(thread, wal.close)
    thread.shutdown(wait=False)
    assert read(tmp_path) == [b"%03d" % number for number in range(60)]
    assert sizes == sorted(set(sizes))


async def test_a_full_disk_is_reported_with_its_errno(tmp_path: Path) -> None:
    thread, wal = DiskThread(), opened(tmp_path)
    await append(thread, wal, b"fits", 1)
    assert wal._descriptor is not None
    full = os.open("/dev/full", os.O_RDWR)
    os.dup2(full, wal._descriptor)
    os.close(full)
    with pytest.raises(OSError) as raised:
        await append(thread, wal, b"does not", 2)
    assert raised.value.errno == errno.ENOSPC
    thread.shutdown(wait=False)


async def test_a_failed_sync_is_reported_with_its_errno(tmp_path: Path) -> None:
    thread, wal = DiskThread(), opened(tmp_path)
    await append(thread, wal, b"fits", 1)
    assert wal._descriptor is not None
    null = os.open("/dev/null", os.O_RDWR)
    os.dup2(null, wal._descriptor)
    os.close(null)
    with pytest.raises(OSError) as raised:
        await append(thread, wal, b"is taken and cannot be synced", 2)
    assert raised.value.errno == errno.EINVAL
    thread.shutdown(wait=False)


async def test_drain_finishes_submitted_jobs_and_runs_their_callbacks(tmp_path: Path) -> None:
    thread, wal = DiskThread(), opened(tmp_path)
    await append(thread, wal, b"first", 1)
    results: list[BaseException | None] = []
    thread.append(wal, b"last", 2, results.append)
    await thread.drain()
    assert results == [None]
    await asyncio.get_running_loop().run_in_executor(thread, wal.close)
    thread.shutdown(wait=False)
    assert read(tmp_path) == [b"first", b"last"]


async def test_its_threads_and_descriptors_end_with_it(tmp_path: Path) -> None:
    before = held_by_this_process()
    thread, wal = DiskThread(), opened(tmp_path)
    await append(thread, wal, b"x", 1)
    assert not held_by_this_process() <= before
    await asyncio.get_running_loop().run_in_executor(thread, wal.close)
    thread.shutdown(wait=False)
    del thread
    await eventually(lambda: held_by_this_process() <= before)


def held_by_this_process() -> set[str]:
    """Return its threads and its descriptors. What an earlier test held may still be going away."""
    return {f"{kind} {name}" for kind in ("task", "fd") for name in os.listdir(f"/proc/self/{kind}")}


@contextmanager
def own_file_system(directory: Path) -> Iterator[Path]:
    image, target = directory / "disk.img", directory / "disk"
    with image.open("wb") as file:
        file.truncate(DISK_BYTES)
    subprocess.run(["mkfs.ext4", "-q", "-m", "0", str(image)], check=True)
    target.mkdir()
    subprocess.run(["mount", "-o", "loop,noatime", str(image), str(target)], check=True)
    try:
        yield target
    finally:
        subprocess.run(["umount", str(target)], check=True)


@contextmanager
def frozen(directory: Path) -> Iterator[None]:
    """No write to the file system of `directory` returns within, as with a disk that does not answer."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.ioctl(descriptor, FIFREEZE, 0)
        try:
            yield
        finally:
            fcntl.ioctl(descriptor, FITHAW, 0)
    finally:
        os.close(descriptor)


@pytest.mark.long
@pytest.mark.kernel
async def test_a_frozen_file_system_costs_no_leadership(tmp_path: Path) -> None:
    """The disks of all members at once, for some seconds, below everything that is ours."""
    with own_file_system(tmp_path) as directory:
        lab = RaftLab(directory, RaftSettings(segment_bytes=1 << 20))
        try:
            leader = await lab.first()
            for _ in range(2):
                await lab.join()
            index, _ = await leader.engine.propose(b"before")
            for member in lab.members:
                await caught_up(member, index)
            term = leader.engine.leadership.term
            with frozen(directory):
                write = asyncio.ensure_future(leader.engine.propose(b"during"))
                await leads_on(leader)
                assert not write.done(), "a write was acknowledged before it was on any disk"
            await write
            assert (leader.engine.leadership.is_leader, leader.engine.leadership.term) == (True, term)
        finally:
            await lab.stop()
