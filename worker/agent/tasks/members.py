"""List the containers of a task as its node runs them: each with its id and its effective spec (no I/O)."""

import hashlib
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.common.specs.compose_labels import SERVICE_LABEL
from pyswarm.common.specs.devices.gpu_reservations import units_by_container
from pyswarm.common.specs.storage.step_volumes import with_main_volumes
from pyswarm.proto.model.resources import GenericResource, Resources
from pyswarm.proto.model.spec import Companion, ContainerSpec, TaskSpec
from pyswarm.proto.model.states import CompanionKind
from pyswarm.worker.agent.tasks.journal import AcceptedTask

_ID_LENGTH = 25
"""The same length as a task's id."""


class TaskMember(NamedTuple):
    """One container of a task. The main one has the task's id, and no `companion`."""

    id: str
    spec: ContainerSpec
    limits: Resources
    generic: tuple[GenericResource, ...]
    """Its share of the generic resources that were assigned to the task."""
    companion: Companion | None = None

    @property
    def companion_name(self) -> str:
        return "" if self.companion is None else self.companion.name

    @property
    def is_sidecar(self) -> bool:
        return self.companion is not None and self.companion.kind is CompanionKind.SIDECAR

    @property
    def label(self) -> str:
        """Its name in messages."""
        if self.companion is None:
            return "its container"
        return f"{'sidecar' if self.is_sidecar else 'init container'} {self.companion.name}"


def members_of(accepted: AcceptedTask) -> tuple[TaskMember, ...]:
    """Return a task's containers in the order in which they start: the main one is the last."""
    task, spec = accepted.task, accepted.spec
    if not spec.companions:
        return (TaskMember(task.id, spec.container_spec, spec.resources.limits, task.assigned_generic),)
    main_units, *companion_units = units_by_container(spec, task.assigned_generic)
    companions = (
        TaskMember(
            companion_id(task.id, companion.name),
            _with_task_settings(companion.container_spec, spec.container_spec),
            companion.resources.limits,
            units,
            companion,
        )
        for companion, units in zip(spec.companions, companion_units, strict=True)
    )
    return (*companions, TaskMember(task.id, spec.container_spec, spec.resources.limits, main_units))


def companion_ids(task_id: str, spec: TaskSpec) -> tuple[str, ...]:
    return tuple([companion_id(task_id, companion.name) for companion in spec.companions])


def companion_id(task_id: str, name: str) -> str:
    """Return the id of a companion's container.

    It is a hash because a name may be as long as the runtime allows an id to be, and because a prefix of the task's id
    must match only the main container.
    """
    return hashlib.sha256(f"{task_id}/{name}".encode()).hexdigest()[:_ID_LENGTH]


def _with_task_settings(companion: ContainerSpec, main: ContainerSpec) -> ContainerSpec:
    """Return a companion's spec with the task-wide settings from the main container's spec."""
    return replace(
        with_main_volumes(companion, main),
        # A service of a Compose file has only its own labels: a proxy would get the other's routes twice.
        labels=companion.labels if SERVICE_LABEL in companion.labels else {**main.labels, **companion.labels},
        hostname=main.hostname,
        domainname=main.domainname,
        dns_servers=main.dns_servers,
        dns_search=main.dns_search,
        dns_options=main.dns_options,
        extra_hosts=main.extra_hosts,
        sysctls=main.sysctls,
        user_namespace=main.user_namespace,
        stop_grace_period_seconds=main.stop_grace_period_seconds,
    )
