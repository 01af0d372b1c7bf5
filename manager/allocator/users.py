"""Queries for existing networks and the tasks and containers attached to them (pure)."""

from collections.abc import Iterator

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.tasks.placement import is_lost
from pyswarm.proto.codec.own_ids import is_own_id
from pyswarm.proto.model.objects import Attachment, Network, Revision, Service, Task
from pyswarm.proto.model.spec import TaskSpec
from pyswarm.proto.model.states import TaskState


def present_networks(seen: Snapshot) -> Iterator[Network]:
    """Yield the networks that users can see, ordered by id: all but those being removed."""
    return (network for network in seen.all(Network) if not network.is_going)


def networks_of(seen: Snapshot, template: TaskSpec) -> list[Network]:
    """Return the stored networks that a template names and that are still there, in its order."""
    return [network for each in template.networks if (network := seen.find(Network, each.network_id)) is not None]


def tasks_on(seen: Snapshot, network_id: str) -> Iterator[Task]:
    """Yield the tasks whose revision names the network, those that wait or have ended too, service by service."""
    versions: dict[str, set[int]] = {}
    for revision in seen.found_by(Revision, "network", network_id):
        versions.setdefault(revision.service_id, set()).add(revision.spec_version)
    for service_id, named in versions.items():
        yield from (task for task in seen.tasks_of_service(service_id) if task.spec_version in named)


def live_tasks_on(seen: Snapshot, network_id: str) -> Iterator[Task]:
    """Yield the live tasks on the network, whether attached by their revision or by `network connect`."""
    connected = (seen.task(each.container_id) for each in seen.found_by(Attachment, "network", network_id))
    for tasks in (connected, tasks_on(seen, network_id)):
        # The tasks of a removed service are about to be stopped.
        yield from (t for t in tasks if t is not None and t.is_live and seen.service(t.service_id) is not None)


def own_containers_on(seen: Snapshot, network_id: str) -> list[Attachment]:
    """Return the attachments of standalone containers to the network, except those on lost nodes."""
    places = seen.found_by(Attachment, "network", network_id)
    return [each for each in places if is_own_id(each.container_id) and not is_lost(seen.node(each.node_id))]


def is_used(seen: Snapshot, network: Network) -> bool:
    """Whether something keeps a network from being removed."""
    if network.spec.config_only:
        return bool(seen.ids_by(Network, "base", network.spec.name.casefold()))
    if seen.ids_by(Service, "network", network.id) or own_containers_on(seen, network.id):
        return True
    return any(True for _ in live_tasks_on(seen, network.id))


def may_still_run(seen: Snapshot, task: Task) -> bool:
    """Whether a task needs its networks: it has not ended and its node is not lost, or it may still get a node."""
    if task.state < TaskState.ASSIGNED:
        return task.is_wanted
    return not task.state.is_terminal and not is_lost(seen.node(task.node_id))
