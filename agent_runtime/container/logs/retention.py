"""Decide which logs of removed tasks a node deletes (pure). `archive.py` holds them and carries out the plan.

Space is shared by max-min fairness: first among the nodes that the logs come from, then among a node's stacks, and then
among a stack's services. Whoever uses the most loses its oldest log, so a noisy service only pushes out its own.
A service's last log is shortened instead, unless it is small: its end may explain a crash.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from msgspec import Struct

from pyswarm.common.node.probes.resource_pressure import RESERVE_CLEAR_FACTOR, reserve_bytes

DISK_PERCENT: Final = 5
AUTO_BYTES_MAX: Final = 10 * 1024**3
PRESSED_BYTES_MIN: Final = 32 * 1024**2
"""What the archive may hold even on a disk that is short of space: the last logs may explain why it is."""
LOGS_MAX: Final = 5000
"""Bounds the inodes, and the memory and time that listing the archive takes."""
END_BYTES_MIN: Final = 64 * 1024
END_BYTES_MAX: Final = 16 * 1024**2
"""What a shortened log keeps. It is copied, while searches wait and perhaps on a disk that is nearly full."""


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


class EvictionPlan(Struct, frozen=True):
    """`shortened` has the bytes that each log keeps of its end."""

    deleted: Sequence[ArchivedLog] = ()
    shortened: Mapping[ArchivedLog, int] = {}


def budget_bytes(configured: int | None, *, total_bytes: int, free_bytes: int, archive_bytes: int) -> int:
    """Return how much the archive may hold. It shrinks before the node would report that it is short of space."""
    share = min(AUTO_BYTES_MAX, total_bytes * DISK_PERCENT // 100) if configured is None else configured
    room = archive_bytes + free_bytes - int(reserve_bytes(total_bytes) * RESERVE_CLEAR_FACTOR)
    return min(share, max(room, PRESSED_BYTES_MIN))


def plan_evictions(logs: Collection[ArchivedLog], *, max_bytes: int, max_logs: int = LOGS_MAX) -> EvictionPlan:
    """Return the logs to delete or shorten so that the rest fits."""
    kept_bytes = _evict(logs, max_bytes, lambda log: log.size_bytes)
    kept_bytes |= _evict([log for log in logs if kept_bytes.get(log) != 0], max_logs, lambda _: 1)
    return EvictionPlan(
        deleted=[log for log, size in kept_bytes.items() if not size],
        shortened={log: size for log, size in kept_bytes.items() if size},
    )


def _evict(logs: Collection[ArchivedLog], limit: int, cost_of: Callable[[ArchivedLog], int]) -> dict[ArchivedLog, int]:
    """Return the remaining cost of each log that has to give way."""
    if sum(map(cost_of, logs)) <= limit:
        return {}

    root = _Share()
    for log in sorted(logs, key=lambda log: log.archived_at, reverse=True):
        owner = log.owner
        root.add((owner.node_id, owner.stack or f"/{owner.service_name}", owner.service_name), log, cost_of(log))

    remaining = {}
    while root.cost > limit:
        log, _, after = root.evict()
        remaining[log] = after
    return remaining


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

    def evict(self) -> tuple[ArchivedLog, int, int]:
        """Return a log with its cost before and after."""
        # Among equals, `max` returns the first: with `reversed`, the one whose newest log is the oldest.
        largest = max(reversed(self.parts.values()), key=lambda part: part.cost, default=None)
        log, before, after = self._evict_oldest() if largest is None else largest.evict()
        self.cost -= before - after
        return log, before, after

    def _evict_oldest(self) -> tuple[ArchivedLog, int, int]:
        log, cost = self.logs.pop()
        end_bytes = min(cost // 2, END_BYTES_MAX)
        if self.logs or end_bytes < END_BYTES_MIN:
            return log, cost, 0
        self.logs.append((log, end_bytes))
        return log, cost, end_bytes
