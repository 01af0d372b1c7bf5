"""Give a service's ports the access that its spec asks for, and carry a change over to its running tasks (pure).

common/specs/port_access.py has the rule. A port that was public before the rule existed stays so until the service's
next deploy, and for as long as the nodes of its tasks cannot enforce it.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.common import previous_release
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.node_support.agent_features import PRIVATE_PORTS
from pyswarm.common.specs.port_access import (
    Access,
    PortRules,
    format_targets,
    labelled_targets,
    ports_left_open,
    target_of,
    with_public_targets,
)
from pyswarm.manager.store.formats import NotUpgradedYet, can_store, has_older_managers
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import PortConfig, ServiceSpec
from pyswarm.proto.model.states import TaskState


def with_access(
    snapshot: Snapshot, spec: ServiceSpec, service: Service | None, ports: Sequence[PortConfig], *, is_deploy: bool
) -> tuple[PortConfig, ...]:
    """Return `ports`, which are the spec's with their numbers, as the nodes are to serve them.

    Raises FailedPrecondition if a port is to become private, and would stay open somewhere.
    """
    _check_loopback_label(snapshot, spec)
    rules = PortRules(spec)
    applied = tuple(map(rules.applied, ports))
    already_private = {target_of(port) for port in service.ports if port.is_private} if service else set()
    if all(target_of(port) in already_private for port in applied if port.is_private):
        return applied

    obstacle = why_not_enforceable(snapshot, service)
    left_open = set(ports_left_open(service)) if service is not None and (obstacle or not is_deploy) else set()
    applied = tuple(
        port if port in left_open and rules.stated(port) is None else closed
        for port, closed in zip(ports, applied, strict=True)
    )
    closing = {target_of(port) for port in applied if port.is_private} - already_private
    if closing and obstacle:
        targets = format_targets(closing)
        raise FailedPrecondition(
            f"service {spec.name}: port {targets} cannot be kept private: {obstacle}",
            remedy=f"Resolve that first, or remove the port. To open it to everyone instead, add the label "
            f"{Access.PUBLIC.label}={targets}.",
        )
    return applied


def _check_loopback_label(snapshot: Snapshot, spec: ServiceSpec) -> None:
    """Format 7 can store such a port, but an older manager that became the leader would open it at the next update."""
    is_ignored = previous_release.managers_ignore_port_labels(spec.labels) and has_older_managers(snapshot)
    if is_ignored and (targets := labelled_targets(spec, Access.LOOPBACK)):
        raise NotUpgradedYet(
            f"service {spec.name}: port {format_targets(targets)} cannot be kept on loopback by a label until all "
            "managers are upgraded"
        )


def spec_to_return_to(service: Service, spec: ServiceSpec) -> ServiceSpec:
    """Return the stored spec as the target of a rollback from `spec`.

    Ports that an upgrade has left open, and that `spec` declares public, have never been closed. The label keeps a
    rollback from closing them.
    """
    confirmed = set(map(target_of, ports_left_open(service))) & labelled_targets(spec, Access.PUBLIC)
    return with_public_targets(service.spec, confirmed)


def with_confirmed_ports(service: Service, restored: ServiceSpec, *, is_undo: bool) -> ServiceSpec:
    """Give a spec from a stack's history the label that `spec_to_return_to` has added to the service's own.

    A service that has rolled back a failed deploy by itself runs that spec already, and has no previous one.
    """
    earlier = service.previous_spec or (service.spec if is_undo else restored)
    always_public = labelled_targets(earlier, Access.PUBLIC) & labelled_targets(service.spec, Access.PUBLIC)

    rules = PortRules(restored)
    unstated = {target_of(port) for port in restored.endpoint_spec.ports if rules.stated(port) is None}
    return with_public_targets(restored, unstated & always_public)


def closable_ports(snapshot: Snapshot, service: Service) -> list[PortConfig]:
    """Return the ports that a deploy of the unchanged service would close."""
    ports = ports_left_open(service)
    return ports if ports and not why_not_enforceable(snapshot, service) else []


def why_not_enforceable(snapshot: Snapshot, service: Service | None) -> str:
    """Return why a private port of this service would stay open, or "". The scheduler sees to tasks without a node."""
    if not can_store(snapshot, "PortConfig.is_private"):
        return "not all managers are upgraded"
    for task in snapshot.tasks_of_service(service.id) if service is not None else ():
        node = snapshot.node(task.node_id) if task.is_live and task.state >= TaskState.ASSIGNED else None
        if node is not None and PRIVATE_PORTS not in node.description.features:
            cause = "uses Docker Engine" if node.description.runtime else "is not upgraded"
            return f"it has a task on node {node_name(node)}, which {cause}"
    return ""


def differ_only_in_privacy(first: Sequence[PortConfig], second: Sequence[PortConfig]) -> bool:
    """Whether running tasks can go from one to the other. Equal ports count too."""
    return [replace(port, is_private=False) for port in first] == [replace(port, is_private=False) for port in second]
