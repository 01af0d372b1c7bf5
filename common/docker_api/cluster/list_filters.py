"""List filters for services, tasks, nodes, secrets and configs, shared by the CLI and the API."""

from typing import Final

from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.rules.reference_resolution import (
    any_refers_to,
    service_in,
    task_candidate,
)
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import STACK_LABEL, Config, Node, Revision, Secret, Service, Task
from pyswarm.proto.model.spec import MODES
from pyswarm.proto.model.states import TaskState

SERVICE_FILTERS: Final = ("id", "label", "mode", "name", "runtime")
TASK_FILTERS: Final = ("desired-state", "id", "label", "name", "node", "runtime", "service", "_up-to-date")
NODE_FILTERS: Final = ("id", "label", "membership", "name", "node.label", "role")
PAYLOAD_FILTERS: Final = ("id", "label", "name", "names")

_ALLOWED_VALUES: Final = {
    "mode": MODES,
    "role": ("manager", "worker"),
    "membership": ("accepted", "pending"),
    "desired-state": tuple(state.name.lower() for state in TaskState),
}


def check_filter_values(filters: Filters) -> None:
    """Raise InvalidArgument for an unknown mode, role, membership or state."""
    for key, valid in _ALLOWED_VALUES.items():
        if bad := [value for value in filters.values(key) if value not in valid]:
            raise InvalidArgument(f"Invalid {key} filter: '{bad[0]}'", remedy=f"Valid values: {', '.join(valid)}.")


def stack_in(filters: Filters) -> str:
    """Return the stack that all matches must belong to, or "", so that the managers can filter by it."""
    labels = (label.partition("=") for label in filters.values("label"))
    return next((value for name, _, value in labels if name == STACK_LABEL), "")


def service_matches(service: Service, filters: Filters) -> bool:
    spec = service.spec
    return (
        filters.prefix("id", service.id)
        and filters.prefix("name", spec.name, spec.name.lower())
        and filters.exact("mode", spec.mode.name)
        and filters.exact("runtime", "container")
        and filters.labels(spec.labels)
    )


def task_matches(
    task: Task,
    service: Service | None,
    revision: Revision | None,
    filters: Filters,
    *,
    has_equivalent_spec: bool,
    node: Node | None = None,
) -> bool:
    """Apply the filters except for service and node, which the managers apply.

    `has_equivalent_spec` is true if the task has an older spec version that is equivalent to the current one.
    """
    name = service.spec.name if service is not None else revision.service_name if revision is not None else ""
    is_current = service is not None and task.spec_version == service.spec_version
    return (
        filters.exact("desired-state", task.desired_state.name.lower())
        and filters.prefix("id", task.id)
        and (
            filters.prefix("name", f"{name}.{task.slot or task.node_id}.{task.id}")
            or any_refers_to(
                filter(service_in, filters.values("name")), task_candidate(task, service, node, former_name=name)
            )
        )
        and filters.exact("runtime", "container")
        and filters.labels(service.spec.labels if service is not None else {})
        and ("_up-to-date" not in filters or is_current or has_equivalent_spec)
    )


def node_matches(node: Node, filters: Filters) -> bool:
    return (
        filters.prefix("id", node.id)
        and filters.prefix("name", node.description.hostname, node.spec.name)
        and filters.exact("role", node.role.name.lower())
        and filters.exact("membership", "accepted")
        and filters.labels(node.description.engine_labels)
        and filters.labels(node.spec.labels, "node.label")
    )


def payload_matches(payload: Secret | Config, filters: Filters) -> bool:
    name = payload.spec.name
    return (
        filters.prefix("id", payload.id)
        and filters.prefix("name", name)
        and filters.exact("names", name)
        and filters.labels(payload.spec.labels)
    )
