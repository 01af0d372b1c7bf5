"""Select the nodes and services that a caller must read again after some commits (pure)."""

from collections.abc import Iterable, Sequence

from msgspec import Struct

from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.objects import Node, Scale, Service, Task


class Selection(Struct, frozen=True):
    """The nodes and services to send. For the `counted_` ones, task counts are sent."""

    nodes: Sequence[Node]
    services: Sequence[Service]
    counted_nodes: Sequence[Node]
    counted_services: Sequence[Service]
    removed_ids: Sequence[str] = ()
    is_complete: bool = False


def select(snapshot: Snapshot, events: Sequence[Event] | None, rights: Rights, *, all_counts: bool) -> Selection:
    """Return what the events have changed, or everything if they are not known."""
    if events is None or any(map(_moves_to_another_stack, events)):
        nodes, services = list(snapshot.nodes()), list(filter(rights.can_see, snapshot.services()))
        return Selection(nodes, services, nodes, services, is_complete=True)

    subjects = [event.object for event in events]
    node_ids = {obj.id for obj in subjects if isinstance(obj, Node)}
    service_ids = {obj.id for obj in subjects if isinstance(obj, Service) and rights.can_see(obj)}
    tasks = [obj for obj in subjects if isinstance(obj, Task)]
    counted_node_ids = node_ids | {task.node_id for task in tasks}
    counted_service_ids = service_ids | {task.service_id for task in tasks}
    counted_service_ids |= {obj.id for obj in subjects if isinstance(obj, Scale)}
    # Losing a node changes which tasks count as stopping, and removing a service changes which tasks are visible.
    counted_service_ids |= {task.service_id for id in node_ids for task in snapshot.tasks_of_node(id)}
    if rights.scope is not None:
        counted_node_ids |= {task.node_id for id in service_ids for task in snapshot.tasks_of_service(id)}
    if all_counts:
        counted_node_ids = {node.id for node in snapshot.nodes()}
        counted_service_ids = {service.id for service in snapshot.services()}
    elif node_ids:  # the nodes determine how many tasks a global service should have
        counted_service_ids |= {obj.id for obj in snapshot.services() if obj.spec.mode.global_mode is not None}
    return Selection(
        _nodes(snapshot, node_ids | {manager.id for manager in snapshot.managers()}),
        _services(snapshot, rights, service_ids),
        _nodes(snapshot, counted_node_ids),
        _services(snapshot, rights, counted_service_ids),
        sorted(id for id in node_ids | service_ids if snapshot.node(id) is None and snapshot.service(id) is None),
    )


def _moves_to_another_stack(event: Event) -> bool:
    """Whether a service changed its stack, which may move it and its tasks into or out of the caller's scope."""
    old, new = event.old, event.object
    return isinstance(old, Service) and isinstance(new, Service) and old.stack != new.stack


def _nodes(snapshot: Snapshot, ids: Iterable[str]) -> list[Node]:
    return [node for id in sorted(ids) if (node := snapshot.node(id)) is not None]


def _services(snapshot: Snapshot, rights: Rights, ids: Iterable[str]) -> list[Service]:
    return [service for id in sorted(ids) if (service := snapshot.service(id)) and rights.can_see(service)]
