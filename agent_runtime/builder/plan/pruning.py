"""Select the records of the build cache that a prune removes. Automatic removal is decided in `disk/policy.py`."""

from collections.abc import Callable, Sequence

from msgspec import Struct

STEP = "regular"


class Record(Struct, frozen=True):
    """A step's layer or a cache directory. `parent` is the ID of the layer below; `is_shared` if an image uses it.

    `chains` are the layers that a step retains: its own, and all below it.
    """

    id: str
    kind: str
    description: str
    size_bytes: int
    created_at: float
    used_at: float
    parent: str = ""
    is_in_use: bool = False
    is_shared: bool = False
    chains: tuple[str, ...] = ()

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
