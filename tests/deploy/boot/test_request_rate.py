"""Many workers that wait for the cluster must not use up the account's rate of reads from the board."""

import asyncio
from collections import Counter

import pytest
from lib.cloud.simulator import Host, SimulatedCloud
from lib.sim.virtual_time import on_a_virtual_clock
from lib.util.entropy import SeededEntropy

from pyswarm.deploy.boot.interface import TerminationNotice
from pyswarm.deploy.boot.lifecycle import WORKER_WAIT_SECONDS_MAX, Lifecycle
from pyswarm.proto.errors import Unavailable

READS_A_SECOND = 40
"""Parameter Store's limit for a whole account and region."""


class RateLimitedHost(Host):
    def __init__(self, world: SimulatedCloud, number: int, reads: Counter[int]) -> None:
        super().__init__(world, "worker", number)
        self._reads = reads

    async def read(self, key: str) -> str | None:
        second = int(asyncio.get_running_loop().time())
        self._reads[second] += 1
        if self._reads[second] > READS_A_SECOND:
            raise Unavailable("Rate exceeded")
        return await super().read(key)

    async def notice(self) -> TerminationNotice | None:
        return await asyncio.Future()


@pytest.mark.long
@pytest.mark.parametrize(("workers", "settled_seconds"), [(2, 0), (500, 60)])
@on_a_virtual_clock
async def test_waiting_workers_leave_room_for_the_managers_and_keep_asking(workers: int, settled_seconds: int) -> None:
    world, reads, entropy = SimulatedCloud(), Counter[int](), SeededEntropy(1)
    hosts = [RateLimitedHost(world, number, reads) for number in range(workers)]
    start = int(asyncio.get_running_loop().time())
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(Lifecycle(h.machine, h, h.disk, 900, entropy).run()) for h in hosts]  # type: ignore[arg-type]
        ended, _ = await asyncio.wait(tasks, timeout=180)
        assert not ended
        for task in tasks:
            task.cancel()
    settled = [reads[second] for second in range(start + settled_seconds, start + 180)]
    assert sum(settled) / len(settled) < READS_A_SECOND * 0.75
    assert sum(count > READS_A_SECOND for count in settled) <= 2, "the workers ask in waves"
    assert sum(settled[-60:]) >= 2 * workers * 0.9, "a founded cluster would be noticed late"


@on_a_virtual_clock
async def test_one_error_after_a_long_wait_does_not_cause_the_longest_pause() -> None:
    now = asyncio.get_running_loop().time
    start, read_at, failed_at = now(), list[float](), list[float]()

    class OnceFailingHost(RateLimitedHost):
        async def read(self, key: str) -> str | None:
            if now() - start > 300 and not failed_at:
                failed_at.append(now())
                raise Unavailable("no answer")
            read_at.append(now())
            return None

    host = OnceFailingHost(SimulatedCloud(), 1, Counter())
    async with asyncio.TaskGroup() as group:
        task = group.create_task(Lifecycle(host.machine, host, host.disk, 900, SeededEntropy(1)).run())  # type: ignore[arg-type]
        await asyncio.wait([task], timeout=600)
        task.cancel()
    assert min(each for each in read_at if each > failed_at[0]) - failed_at[0] <= WORKER_WAIT_SECONDS_MAX
