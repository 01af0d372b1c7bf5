"""Decide how much the pool's file grows. Pure."""

from typing import Final, NamedTuple

INITIAL_BYTES: Final = 1 << 30
_STEP_BYTES = 256 << 20
_METADATA_STEP_BYTES = 128 << 20
_HEADROOM_BYTES_MIN, _HEADROOM_BYTES_MAX = 768 << 20, 2 << 30


class PoolSpace(NamedTuple):
    """`unallocated_bytes` is the space outside btrfs chunks. `growable_bytes` is how much the pool can still grow."""

    size_bytes: int
    free_bytes: int
    unallocated_bytes: int = 0
    growable_bytes: int = 0


def growable_bytes(*, disk_bytes: int, disk_free_bytes: int) -> int:
    """Return how much the pool may still grow, leaving a tenth of the disk free for the host."""
    return max(0, disk_free_bytes - disk_bytes // 10) // _STEP_BYTES * _STEP_BYTES


def metadata_growth_bytes(*, metadata_free_bytes: int, disk_bytes: int, disk_free_bytes: int) -> int:
    """Return the growth needed to move volumes out of a full pool. It may use half of the host's reserve."""
    has_room = disk_free_bytes - _METADATA_STEP_BYTES >= disk_bytes // 20
    return _METADATA_STEP_BYTES if metadata_free_bytes < _METADATA_STEP_BYTES // 4 and has_room else 0


def growth_bytes(space: PoolSpace, needed_bytes: int) -> int:
    """Return the growth after which `needed_bytes` and some headroom are free, as far as the disk allows.

    The headroom absorbs the writes until the next check. It is small only while the pool is nearly empty.
    """
    used_bytes = space.size_bytes - space.free_bytes
    headroom_bytes = max(used_bytes // 4, min(_HEADROOM_BYTES_MAX, _HEADROOM_BYTES_MIN + 2 * used_bytes))
    # Metadata cannot use the free space in data chunks.
    missing_bytes = max(0, needed_bytes + headroom_bytes - space.free_bytes, _STEP_BYTES - space.unallocated_bytes)
    return min(-(-missing_bytes // _STEP_BYTES) * _STEP_BYTES, space.growable_bytes)
