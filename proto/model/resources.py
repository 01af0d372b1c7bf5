"""Resources and their arithmetic. CPUs in billionths, memory in bytes; 0 means "not limited" or "none reserved"."""

from collections.abc import Callable
from typing import Final

from pyswarm.proto.model.fields import Ordinary
from pyswarm.proto.model.strict import Struct

PIDS_MAX: Final = 4_194_304
"""The largest process limit that any kernel accepts. As a limit, it means unlimited."""
MEMORY_LIMIT_MIN_BYTES: Final = 6 * 1024**2
"""No container starts with less memory than this."""

LINUX: Final = "linux"
WINDOWS: Final = "windows"
"""The values of `Platform.os` that nodes have."""

_ARCHITECTURES: Final = {
    **dict.fromkeys(("x86_64", "x86-64"), "amd64"),
    **dict.fromkeys(("i386", "i486", "i586", "i686"), "386"),
    **dict.fromkeys(("armhf", "armel", "armv5l", "armv5tel", "armv6l", "armv7l", "armv8l"), "arm"),
    "aarch64": "arm64",
    "loongarch64": "loong64",
}
"""OCI names for the architectures that uname reports. `Platform` has no variant, so all 32-bit Arm is "arm"."""


class Platform(Struct, frozen=True, omit_defaults=True, gc=False):
    architecture: Ordinary[str] = ""
    os: Ordinary[str] = ""


def oci_architecture(name: str) -> str:
    name = name.lower()
    return _ARCHITECTURES.get(name, name)


def platform_text(platform: Platform) -> str:
    return "/".join(filter(None, (platform.os, oci_architecture(platform.architecture))))


class GenericResource(Struct, frozen=True, omit_defaults=True, gc=False):
    """`count` units of a kind, or with a `name` one specific unit. A reservation only has a count."""

    kind: Ordinary[str]
    count: Ordinary[int] = 0
    name: Ordinary[str] = ""


class Resources(Struct, frozen=True, omit_defaults=True, gc=False):
    nano_cpus: Ordinary[int] = 0
    memory_bytes: Ordinary[int] = 0
    pids: Ordinary[int] = 0
    """A limit of 0 selects the runtime's default; see PIDS_MAX."""
    generic: Ordinary[tuple[GenericResource, ...]] = ()
    """Left out of the arithmetic: assigned units are tracked per task (scheduler/generic_resources.py)."""
    swap_bytes: Ordinary[int] = 0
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


def combine(one: Resources, other: Resources, operation: Callable[[int, int], int]) -> Resources:
    """Return the sum or maximum of two reservations, resource by resource, including the generic ones."""
    if NO_RESOURCES in (one, other):
        return other if one == NO_RESOURCES else one
    counts = {need.kind: need.count for need in one.generic}
    for need in other.generic:
        counts[need.kind] = operation(counts.get(need.kind, 0), need.count)
    return Resources(
        operation(one.nano_cpus, other.nano_cpus),
        operation(one.memory_bytes, other.memory_bytes),
        operation(one.pids, other.pids),
        tuple([GenericResource(kind, count) for kind, count in sorted(counts.items())]),
    )


class ResourceRequirements(Struct, frozen=True, omit_defaults=True, gc=False):
    limits: Ordinary[Resources] = Resources()
    reservations: Ordinary[Resources] = Resources()
