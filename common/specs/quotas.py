"""Describe the figures of a scope's quota, and the defaults that the managers have filled into a spec (pure)."""

from collections.abc import Callable
from typing import Final, NamedTuple

from pyswarm.common.values.units import format_bytes, format_nano_cpus
from pyswarm.proto.model.confinement import AUTO
from pyswarm.proto.model.spec import ServiceSpec


class Figure(NamedTuple):
    """`field` is a field of `Quota`."""

    field: str
    label: str
    flag: str
    show: Callable[[int], str]


FIGURES: Final = (
    Figure("tasks", "tasks", "--quota-tasks", str),
    Figure("memory_bytes", "memory", "--quota-memory", format_bytes),
    Figure("nano_cpus", "CPUs", "--quota-cpus", format_nano_cpus),
    Figure("disk_bytes", "disk", "--quota-disk", format_bytes),
    Figure("store_bytes", "store", "--quota-store", format_bytes),
)


def default_warnings(*, stored: ServiceSpec, requested: ServiceSpec, written: ServiceSpec) -> list[str]:
    """Return a warning if a write has changed a service's main container in a way that its caller did not request."""
    settings = zip(_settings(stored), _settings(requested), _settings(written), strict=True)
    added = ", ".join(new for old, asked, new in settings if new and not asked and new != old)
    return [f"service {written.name} now gets what an admin has prescribed for it: {added}"] if added else []


def _settings(spec: ServiceSpec) -> tuple[str, ...]:
    container, memory_bytes = spec.task_template.container_spec, spec.task_template.resources.limits.memory_bytes
    return (
        "a user namespace" if container.user_namespace == AUTO else "",
        f"a memory limit of {format_bytes(memory_bytes)}" if memory_bytes else "",
        f"a layer limit of {format_bytes(container.layer_limit_bytes)}" if container.layer_limit_bytes else "",
    )
