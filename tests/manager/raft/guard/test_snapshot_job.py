"""A snapshot that a caller waits for is written unthrottled, and its outcome is checked."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.manager.raft.disk.files import RealDisk
from pyswarm.manager.raft.disk.snapshots import SnapshotStore
from pyswarm.manager.raft.disk.throttle import SHARE, Throttle
from pyswarm.manager.raft.guard.core import SERIALIZER_STATE
from pyswarm.manager.raft.guard.snapshot_job import SnapshotJob
from pyswarm.manager.raft.records.commands import NOOP_COMMAND
from pyswarm.manager.sealing.sealer import Sealer


class FullDisk(RealDisk):
    def write(self, descriptor: int, data: bytes | bytearray, offset: int) -> None:
        raise OSError(28, "No space left on device")


def job_of(store: SnapshotStore, executor: ThreadPoolExecutor, *, share: float = SHARE) -> SnapshotJob:
    return SnapshotJob(
        store=store,
        executor=executor,
        chunks=lambda: [bytes(60_000)] * 200,
        members_at=lambda _: (),
        removed_at=lambda _: (),
        members_now=tuple,
        finished=lambda _: None,
        new_throttle=lambda: Throttle(share),
    )


async def test_one_snapshot_is_hurried_and_the_next_is_throttled_again(tmp_path: Path) -> None:
    """A member that was given a snapshot cannot use it, nor take entries, before its own is written."""
    store = SnapshotStore(tmp_path, Sealer(b"d" * 32))
    store.prepare()
    with ThreadPoolExecutor(1) as executor:
        job = job_of(store, executor, share=0.000_000_1)
        job.serialize("", ((NOOP_COMMAND, 5, 1), (NOOP_COMMAND, 4, 1), None))
        job.unthrottle()
        # Its turn comes when the thread is free.
        async with asyncio.timeout(TIMEOUT_SECONDS):
            await asyncio.get_running_loop().run_in_executor(executor, lambda: None)
        assert job.check() == SERIALIZER_STATE.SUCCESS
        job.serialize("", ((NOOP_COMMAND, 6, 1), (NOOP_COMMAND, 5, 1), None))
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.3):
                await asyncio.get_running_loop().run_in_executor(executor, lambda: None)
        await job.settle()


async def test_a_snapshot_failure_during_shutdown_leaves_no_unretrieved_exception(tmp_path: Path) -> None:
    unexpected: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: unexpected.append(context))
    store = SnapshotStore(tmp_path, Sealer(b"d" * 32), disk=FullDisk())
    store.prepare()
    with ThreadPoolExecutor(1) as executor:
        job = job_of(store, executor)
        job.serialize("", ((NOOP_COMMAND, 5, 1), (NOOP_COMMAND, 4, 1), None))
        assert job.is_running
        await job.settle()
        del job
    gc.collect()
    await asyncio.sleep(0)
    assert unexpected == []
