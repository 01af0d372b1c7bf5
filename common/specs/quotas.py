"""Describe the figures of a scope's quota, and the defaults that the managers have filled into a spec (pure)."""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from pyswarm.common.values.units import format_bytes, format_nano_cpus
from pyswarm.proto.model.confinement import AUTO
from pyswarm.proto.model.spec import Companion, ServiceSpec, TaskSpec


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
    """Return a warning if a write has given a service a setting that its caller did not request."""
    known = {*_settings(stored), *_settings(requested)}
    added = ", ".join(setting for setting in _settings(written) if setting not in known)
    return [f"service {written.name} now gets what an admin has prescribed for it: {added}"] if added else []


def _settings(spec: ServiceSpec) -> Iterator[str]:
    task = spec.task_template
    if task.container_spec.user_namespace == AUTO:
        yield "a user namespace"
    members: dict[str, TaskSpec | Companion] = {"": task, **{f" for {c.name}": c for c in task.companions}}
    for suffix, member in members.items():
        if size := member.resources.limits.memory_bytes:
            yield f"a memory limit of {format_bytes(size)}{suffix}"
        if size := member.container_spec.layer_limit_bytes:
            yield f"a layer limit of {format_bytes(size)}{suffix}"
