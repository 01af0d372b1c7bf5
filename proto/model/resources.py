"""Resources and their arithmetic. CPUs in billionths, memory in bytes; 0 means "not limited" or "none reserved"."""

from typing import Final

from pyswarm.proto.model.strict import Struct

PIDS_MAX: Final = 4_194_304
"""The most processes that any kernel supports or accepts as a limit. As a limit, it means unlimited."""
MEMORY_LIMIT_MIN_BYTES: Final = 6 * 1024**2
"""With less no container starts."""


class Platform(Struct, frozen=True, omit_defaults=True, gc=False):
    architecture: str = ""
    os: str = ""


class GenericResource(Struct, frozen=True, omit_defaults=True, gc=False):
    """`count` units of a kind, or with a `name` one specific unit. A reservation only has a count."""

    kind: str
    count: int = 0
    name: str = ""


class Resources(Struct, frozen=True, omit_defaults=True, gc=False):
    nano_cpus: int = 0
    memory_bytes: int = 0
    pids: int = 0
    """A container with a limit of 0 has the runtime's own; see PIDS_MAX."""
    generic: tuple[GenericResource, ...] = ()
    """Left out of the arithmetic: assigned units are tracked per task (scheduler/generic_resources.py)."""
    swap_bytes: int = 0
    """For limits only: swap in addition to memory; -1 for unlimited."""

    def __add__(self, other: "Resources") -> "Resources":
        if other == NO_RESOURCES:
            return self
        return Resources(
            self.nano_cpus + other.nano_cpus,
            self.memory_bytes + other.memory_bytes,
            self.pids + other.pids,
            self.generic,
        )

    def __sub__(self, other: "Resources") -> "Resources":
        if other == NO_RESOURCES:
            return self
        return Resources(
            self.nano_cpus - other.nano_cpus,
            self.memory_bytes - other.memory_bytes,
            self.pids - other.pids,
            self.generic,
        )


NO_RESOURCES = Resources()


class ResourceRequirements(Struct, frozen=True, omit_defaults=True, gc=False):
    limits: Resources = Resources()
    reservations: Resources = Resources()
