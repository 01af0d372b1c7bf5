"""Build cache eviction policy, for explicit prunes and for automatic garbage collection with BuildKit's limits."""

from collections.abc import Callable, Iterable, Sequence

from msgspec import Struct

STEP = "regular"
_DAY = 24 * 3600.0
_DIRECTORY_MAX_AGE, _DIRECTORY_KEEP_BYTES = 2 * _DAY, 512 * 10**6
_MAX_AGE = 60 * _DAY
_MAX_BYTES, _RESERVED_BYTES = 100 * 10**9, 10 * 10**9


class Record(Struct, frozen=True):
    """A step's layer or a cache directory. `parent` is the ID of the layer below; `is_shared` if an image uses it."""

    id: str
    kind: str
    description: str
    size_bytes: int
    created_at: float
    used_at: float
    parent: str = ""
    is_in_use: bool = False
    is_shared: bool = False

    @property
    def own_bytes(self) -> int:
        return 0 if self.is_shared else self.size_bytes


def select_for_prune(
    records: Sequence[Record], is_prunable: Callable[[Record], bool], keep_bytes: int = 0
) -> list[Record]:
    """Select prunable records, least recently used first and with their descendants, until only `keep_bytes` remain."""
    children: dict[str, list[Record]] = {}
    for record in records:
        children.setdefault(record.parent, []).append(record)
    remaining_bytes = sum(record.own_bytes for record in records)
    evicted: dict[str, Record] = {}
    for record in sorted(records, key=lambda entry: (entry.used_at, entry.id)):
        if keep_bytes and remaining_bytes <= keep_bytes:
            break
        pending = [record] if is_prunable(record) else []
        while pending:
            entry = pending.pop()
            if entry.id not in evicted and not entry.is_in_use:
                evicted[entry.id] = entry
                remaining_bytes -= entry.own_bytes
                pending += children.get(entry.id, ())
    return list(evicted.values())


def select_for_gc(records: Sequence[Record], *, now: float, disk_bytes: int, free_bytes: int) -> list[Record]:
    """Select the records that automatic garbage collection removes."""
    files = [record for record in records if record.kind != STEP]
    evicted = select_for_prune(files, lambda entry: now - entry.used_at > _DIRECTORY_MAX_AGE, _DIRECTORY_KEEP_BYTES)
    evicted += select_for_prune(_without(records, evicted), lambda entry: now - entry.used_at > _MAX_AGE)
    shortfall = disk_bytes // 5 - free_bytes
    capacity = min(_MAX_BYTES, disk_bytes * 4 // 5, sum(record.own_bytes for record in records) - shortfall)
    keep_bytes = max(capacity, min(_RESERVED_BYTES, disk_bytes // 10), 1)
    return evicted + select_for_prune(_without(records, evicted), lambda entry: not entry.is_shared, keep_bytes)


def _without(records: Sequence[Record], removed: Iterable[Record]) -> list[Record]:
    ids = {record.id for record in removed}
    return [record for record in records if record.id not in ids]
