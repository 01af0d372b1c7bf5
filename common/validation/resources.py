"""Validate a container's limits and reservations (pure). The entry point is specs.py."""

from collections.abc import Iterator
from typing import Final

from pyswarm.common.problems import negative_problems, problems_from
from pyswarm.common.specs.devices.generic_resources import parse_reservation
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.resources import MEMORY_LIMIT_MIN_BYTES, PIDS_MAX, ResourceRequirements, Resources

MIN_NANO_CPUS: Final = 1_000_000
MIN_MEMORY_BYTES: Final = 4 * 1024**2


def requirement_problems(requirements: ResourceRequirements) -> Iterator[Problem]:
    yield from _resource_problems("limit", requirements.limits, MEMORY_LIMIT_MIN_BYTES)
    yield from _resource_problems("reservation", requirements.reservations, MIN_MEMORY_BYTES)
    if requirements.limits.swap_bytes < -1:
        yield Problem(f"invalid swap limit {requirements.limits.swap_bytes}", "Give a size, or -1 for no limit.")
    if requirements.limits.swap_bytes and not requirements.limits.memory_bytes:
        yield Problem("a swap limit requires a memory limit", "Give a memory limit as well: --limit-memory 64M.")
    if requirements.limits.generic:
        yield Problem("generic resources cannot be limited", "Reserve them instead.")
    kinds = [need.kind for need in requirements.reservations.generic]
    for need in requirements.reservations.generic:
        yield from problems_from(parse_reservation, f"{need.kind}={need.name or need.count}")
        if kinds.count(need.kind) > 1:
            yield Problem(f"generic resource {need.kind} is reserved twice", "Reserve the total once.")


def _resource_problems(what: str, resources: Resources, min_memory: int) -> Iterator[Problem]:
    if resources.nano_cpus and resources.nano_cpus < MIN_NANO_CPUS:
        yield Problem(
            f"the CPU {what} is too small: {resources.nano_cpus / 1e9:g}", "Give at least 0.001 CPUs, or omit it."
        )
    if resources.memory_bytes and resources.memory_bytes < min_memory:
        remedy = f"Give at least {min_memory >> 20} MiB, or omit it."
        yield Problem(f"the memory {what} is too small: {resources.memory_bytes} bytes", remedy)
    yield from negative_problems(f"pids {what}", resources.pids)
    if resources.pids > PIDS_MAX:
        yield Problem(
            f"the pids {what} is too large: {resources.pids}", f"Give at most {PIDS_MAX}, the kernel's maximum."
        )
