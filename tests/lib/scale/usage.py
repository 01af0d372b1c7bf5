"""Usage samples for simulated nodes, of the size that a real agent sends."""

import random
import time
from collections.abc import Callable, Iterable

from pyswarm.common.usage_rows import TaskRow, pack_sample, sample_period_seconds
from pyswarm.proto.v1 import usage_pb2 as pb

_MACHINE = pb.MachineUsage(
    cpu_cores=3.2,
    memory_bytes=11 << 30,
    disk=pb.DiskSpace(used_bytes=40 << 30, total_bytes=200 << 30),
    pressure=pb.PressureRatios(cpu=0.02, memory=0.001, io=0.004),
)
_rng = random.Random(0)
_ROWS = [
    TaskRow(cpu, memory, 1, 2e4, 9e4, 1, 0.02, 0, 0.001, 0, 1, 1 << 30, cpu, memory, 0.02)
    for cpu, memory in ((_rng.uniform(0, 0.2), _rng.uniform(5e7, 5e8)) for _ in range(1000))
]


def sample_of(task_ids: Iterable[str], rng: random.Random) -> bytes:
    return pack_sample(_MACHINE, mean_cpu_cores=3.1, rows={id: rng.choice(_ROWS) for id in task_ids})


class SimulatedSampler:
    """Takes a sample when the session asks and one is due, so thousands of agents need no timers."""

    def __init__(self, task_ids: Callable[[], Iterable[str]], heartbeat_period_seconds: Callable[[], float]) -> None:
        self._task_ids = task_ids
        self._heartbeat_period_seconds = heartbeat_period_seconds
        self._latest, self._due_at = b"", 0.0

    def latest(self) -> bytes:
        if (now := time.monotonic()) >= self._due_at:
            self._latest = sample_of(self._task_ids(), _rng)
            self._due_at = now + sample_period_seconds(self._heartbeat_period_seconds())
        return self._latest
