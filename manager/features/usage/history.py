"""An hour of CPU, memory and task counts for each service and node, in fixed-size ring buffers (pure)."""

from array import array
from collections import deque
from collections.abc import Iterable
from math import nan
from typing import Final

from pyswarm.manager.features.usage.summary import Steps, Summary
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.v1 import usage_pb2 as pb

STEP_SECONDS: Final = 30.0
POINTS_MAX: Final = 120

SAMPLED_SHARE_MIN: Final = 0.9
"""If a smaller share of a service's running tasks has samples, its point is omitted: the sum would look like a drop in
usage. The threshold is below 100% because a large service nearly always has a task that has just started.
"""

_SLOTS: Final = POINTS_MAX + 1
"""One spare slot, so that a point can be written in steps while the others are being read."""

Point = tuple[float, float, float]
"""CPU cores, memory in bytes and running tasks."""

_WIDTH: Final = 3
_EMPTY_RING: Final = array("f", [nan] * (_SLOTS * _WIDTH))


class History:
    def __init__(self) -> None:
        self._times: deque[float] = deque(maxlen=POINTS_MAX)
        self._recorded = 0
        self._rings: dict[str, array[float]] = {}
        """By the id of a service or node."""

    def record(self, snapshot: Snapshot, summary: Summary) -> Steps[None]:
        """Add a point for every service and node, and forget those that were removed."""
        start, rings = self._recorded % _SLOTS * _WIDTH, {}
        for id, point in _points(snapshot, summary):
            ring = rings[id] = self._rings.get(id) or _EMPTY_RING[:]
            ring[start], ring[start + 1], ring[start + 2] = point
            yield
        self._rings = rings
        self._times.append(summary.moment.monotonic)
        self._recorded += 1

    def times(self, count: int) -> list[float]:
        """Return the monotonic times of the newest `count` points, oldest first."""
        return list(self._times)[-count:]

    def series(self, id: str, count: int) -> pb.UsageSeries:
        """Return the values at `times(count)`."""
        ring, next_start = self._rings.get(id, _EMPTY_RING), self._recorded % _SLOTS * _WIDTH
        values = (ring[next_start:] + ring[:next_start])[(_SLOTS - min(count, len(self._times))) * _WIDTH :]
        return pb.UsageSeries(
            id=id, cpu_cores=values[0::_WIDTH], memory_bytes=values[1::_WIDTH], running_tasks=values[2::_WIDTH]
        )


def _points(snapshot: Snapshot, summary: Summary) -> Iterable[tuple[str, Point]]:
    for id in snapshot.tables.of("service"):
        service = summary.services.get(id)
        if service is not None and len(service.sampled) >= max(1, SAMPLED_SHARE_MIN * service.running_tasks):
            yield id, (service.total.mean_cpu_cores, service.total.mean_memory_bytes, service.running_tasks)
        else:
            yield id, (nan, nan, 0 if service is None else service.running_tasks)
    for id, node in summary.nodes.items():
        if node.machine is not None:
            yield id, (node.mean_cpu_cores, node.machine.memory_bytes, node.running_tasks)
        else:
            yield id, (nan, nan, node.running_tasks)
