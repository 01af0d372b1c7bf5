"""List filters for services, nodes, secrets and configs, shared by the CLI and the API."""

from typing import Final

from pyswarm.common.docker_api.filters import Filters
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import STACK_LABEL, Config, Node, Secret, Service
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
