"""Parse Compose's limits on a container itself: `cpus`, `mem_limit`, `memswap_limit` and `pids_limit`.

They are other spellings of `resources.limits`, which deploy.py parses.
"""

from msgspec.structs import replace

from pyswarm.cli.compose.document import failure
from pyswarm.cli.compose.reader import Section
from pyswarm.proto.model.resources import PIDS_MAX, Resources

_UNLIMITED = -1


def with_container_limits(limits: Resources, container: Section, limits_path: str) -> Resources:
    """Merge the container's limits into those from `limits_path`; 0 means unset. Raises InvalidStackFile."""

    def merge(key: str, value: int, other: int) -> int:
        if value and other and value != other:
            message = f"{container.name(key)} contradicts {limits_path}"
            raise failure(container.table.keys[key], message, "Remove one of the two.")
        return value or other

    pids = container.integer("pids_limit", minimum=_UNLIMITED)
    memory_bytes = merge("mem_limit", container.size("mem_limit"), limits.memory_bytes)
    return replace(
        limits,
        nano_cpus=merge("cpus", container.cpus("cpus"), limits.nano_cpus),
        memory_bytes=memory_bytes,
        pids=merge("pids_limit", PIDS_MAX if pids == _UNLIMITED else pids, limits.pids),
        swap_bytes=_swap_bytes(container, memory_bytes),
    )


def _swap_bytes(container: Section, memory_bytes: int) -> int:
    """Return the swap limit alone. `memswap_limit` is the sum of memory and swap."""
    if container.text("memswap_limit") == str(_UNLIMITED):
        return _UNLIMITED if memory_bytes else 0
    total_bytes = container.size("memswap_limit")
    if not total_bytes:
        return 0
    if not 0 < memory_bytes <= total_bytes:
        raise failure(
            container.table.keys["memswap_limit"],
            f"{container.name('memswap_limit')} must be at least the memory limit, which must be set too",
            "Set mem_limit, and give the sum of memory and swap here.",
        )
    return total_bytes - memory_bytes
