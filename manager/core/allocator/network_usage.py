"""Queries for existing networks and the tasks and containers attached to them (pure)."""

from collections.abc import Iterator

from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.revisions import fallback_revision
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import PROXY_NETWORK_ID, NetworkReference
from pyswarm.proto.model.objects import Network, Revision, Service, Task
from pyswarm.proto.model.spec import TaskSpec
from pyswarm.proto.model.states import TaskState


def present_networks(snapshot: Snapshot) -> Iterator[Network]:
    """Yield the networks that users can see, ordered by id: all but those being removed."""
    return (network for network in snapshot.all(Network) if not network.is_going)


def networks_of(snapshot: Snapshot, template: TaskSpec) -> list[Network]:
    """Return the stored networks that a template names and that are still there, in its order."""
    return [network for ref in template.networks if (network := snapshot.find(Network, ref.network_id)) is not None]


def networks_being_left(snapshot: Snapshot, service: Service) -> list[NetworkReference]:
    """Return the networks that only the last working version has. The service keeps its names and virtual IPs there.

    The proxy's network is not among them: routes belong to the service, not to a version.
    """
    fallback = fallback_revision(snapshot, service)
    if fallback is None:
        return []
    excluded_ids = {PROXY_NETWORK_ID, *(reference.network_id for reference in service.spec.task_template.networks)}
    return [reference for reference in fallback.task_template.networks if reference.network_id not in excluded_ids]


def tasks_on(snapshot: Snapshot, network_id: str) -> Iterator[Task]:
    """Yield all tasks whose revision names the network, including pending and finished ones, by service."""
    versions: dict[str, set[int]] = {}
    for revision in snapshot.found_by(Revision, "network", network_id):
        versions.setdefault(revision.service_id, set()).add(revision.spec_version)
    for service_id, spec_versions in versions.items():
        yield from (task for task in snapshot.tasks_of_service(service_id) if task.spec_version in spec_versions)


def may_still_run(snapshot: Snapshot, task: Task) -> bool:
    """Whether a task needs its networks: it has not ended and its node is not lost, or it may still get a node."""
    if task.state < TaskState.ASSIGNED:
        return task.is_wanted
    return not task.state.is_terminal and not is_lost(snapshot.node(task.node_id))
