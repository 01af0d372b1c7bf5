"""Queries for existing networks and the tasks and containers attached to them (pure)."""

from collections.abc import Iterator

from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.tasks.placement import is_lost
from pyswarm.proto.model.objects import Attachment, Network, Revision, Service, Task
from pyswarm.proto.model.spec import TaskSpec
from pyswarm.proto.model.states import TaskState


def present_networks(snapshot: Snapshot) -> Iterator[Network]:
    """Yield the networks that users can see, ordered by id: all but those being removed."""
    return (network for network in snapshot.all(Network) if not network.is_going)


def networks_of(snapshot: Snapshot, template: TaskSpec) -> list[Network]:
    """Return the stored networks that a template names and that are still there, in its order."""
    return [network for each in template.networks if (network := snapshot.find(Network, each.network_id)) is not None]


def tasks_on(snapshot: Snapshot, network_id: str) -> Iterator[Task]:
    """Yield the tasks whose revision names the network, those that wait or have ended too, service by service."""
    versions: dict[str, set[int]] = {}
    for revision in snapshot.found_by(Revision, "network", network_id):
        versions.setdefault(revision.service_id, set()).add(revision.spec_version)
    for service_id, named in versions.items():
        yield from (task for task in snapshot.tasks_of_service(service_id) if task.spec_version in named)


def live_tasks_on(snapshot: Snapshot, network_id: str) -> Iterator[Task]:
    """Yield the live tasks on the network, whether attached by their revision or by `network connect`."""
    connected = (snapshot.task(each.container_id) for each in snapshot.found_by(Attachment, "network", network_id))
    for tasks in (connected, tasks_on(snapshot, network_id)):
        # The tasks of a removed service are about to be stopped.
        yield from (t for t in tasks if t is not None and t.is_live and snapshot.service(t.service_id) is not None)


def standalone_containers_on(snapshot: Snapshot, network_id: str) -> list[Attachment]:
    """Return the attachments of standalone containers to the network, except those on lost nodes."""
    attachments = snapshot.found_by(Attachment, "network", network_id)
    return [
        each for each in attachments if is_standalone_id(each.container_id) and not is_lost(snapshot.node(each.node_id))
    ]


def is_used(snapshot: Snapshot, network: Network) -> bool:
    """Whether something keeps a network from being removed."""
    if network.spec.config_only:
        return bool(snapshot.ids_by(Network, "base", network.spec.name.casefold()))
    if snapshot.ids_by(Service, "network", network.id) or standalone_containers_on(snapshot, network.id):
        return True
    return any(True for _ in live_tasks_on(snapshot, network.id))


def may_still_run(snapshot: Snapshot, task: Task) -> bool:
    """Whether a task needs its networks: it has not ended and its node is not lost, or it may still get a node."""
    if task.state < TaskState.ASSIGNED:
        return task.is_wanted
    return not task.state.is_terminal and not is_lost(snapshot.node(task.node_id))
