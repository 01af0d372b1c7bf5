"""Decide which logs of removed tasks a node deletes (pure). `archive.py` holds them and carries out the plan.

Space is shared by max-min fairness: first among the nodes that the logs come from, then among a node's stacks, and then
among a stack's services. Whoever uses the most loses its oldest log, so a noisy service only pushes out its own.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Final

from msgspec import Struct

from pyswarm.common.node.probes.resource_pressure import RESERVE_CLEAR_FACTOR, reserve_bytes

DISK_PERCENT: Final = 5
AUTO_BYTES_MAX: Final = 10 * 1024**3
PRESSED_BYTES_MIN: Final = 32 * 1024**2
"""What the archive may hold even on a disk that is short of space: the last logs may explain why it is."""
LOGS_MAX: Final = 5000
"""Bounds the inodes, and the memory and time that listing the archive takes."""


class LogOwner(Struct, frozen=True, omit_defaults=True, gc=False):
    """The container that wrote a log, as `LogSource` in logs.proto describes it."""

    task_id: str = ""
    container: str = ""
    task_name: str = ""
    service_id: str = ""
    service_name: str = ""
    stack: str = ""
    release: int = 0
    task_created_at: float = 0.0
    details: str = ""
    node_id: str = ""
    node_name: str = ""


class ArchivedLog(Struct, frozen=True, omit_defaults=True, gc=False):
    """`name` is its directory's. `first_at` and `last_at` are the timestamps of its first and last output."""

    owner: LogOwner
    archived_at: float
    name: str = ""
    size_bytes: int = 0
    first_at: float = 0.0
    last_at: float = 0.0


def budget_bytes(configured: int | None, *, total_bytes: int, free_bytes: int, archive_bytes: int) -> int:
    """Return how much the archive may hold. It shrinks before the node would report that it is short of space."""
    share = min(AUTO_BYTES_MAX, total_bytes * DISK_PERCENT // 100) if configured is None else configured
    room = archive_bytes + free_bytes - int(reserve_bytes(total_bytes) * RESERVE_CLEAR_FACTOR)
    return min(share, max(room, PRESSED_BYTES_MIN))


def plan_evictions(logs: Collection[ArchivedLog], *, max_bytes: int, max_logs: int = LOGS_MAX) -> list[ArchivedLog]:
    """Return the logs to delete so that the others fit."""
    by_size = _evict(logs, max_bytes, lambda log: log.size_bytes)
    evicted = {log.name for log in by_size}
    return by_size + _evict([log for log in logs if log.name not in evicted], max_logs, lambda _: 1)


def _evict(logs: Collection[ArchivedLog], limit: int, cost_of: Callable[[ArchivedLog], int]) -> list[ArchivedLog]:
    if sum(map(cost_of, logs)) <= limit:
        return []

    root = _Share()
    for log in sorted(logs, key=lambda log: log.archived_at, reverse=True):
        owner = log.owner
        root.add((owner.node_id, owner.stack or f"/{owner.service_name}", owner.service_name), log, cost_of(log))

    evicted = []
    while root.cost > limit:
        evicted.append(root.evict()[0])
    return evicted


class _Share:
    """What a node, a stack or a service uses. A service has `logs`, the newest first, and the others have `parts`."""

    def __init__(self) -> None:
        self.cost = 0
        self.parts: dict[str, _Share] = {}
        self.logs: list[tuple[ArchivedLog, int]] = []

    def add(self, path: Sequence[str], log: ArchivedLog, cost: int) -> None:
        self.cost += cost
        if path:
            self.parts.setdefault(path[0], _Share()).add(path[1:], log, cost)
        else:
            self.logs.append((log, cost))

    def evict(self) -> tuple[ArchivedLog, int]:
        # Among equals, `max` returns the first: with `reversed`, the one whose newest log is the oldest.
        largest = max(reversed(self.parts.values()), key=lambda part: part.cost, default=None)
        log, cost = self.logs.pop() if largest is None else largest.evict()
        self.cost -= cost
        return log, cost
