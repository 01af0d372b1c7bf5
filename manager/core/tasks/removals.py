"""Keep a removed service running until its removed dependents have stopped (pure).

The service's record is deleted at once. What the stop order needs of it is stored in the same write, as the `removal`
of its last revision. The reaper stops the tasks, and dispatcher/networks/views.py keeps the service's names meanwhile.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.storage.persistence import is_addressed_directly
from pyswarm.common.rules.tasks.stop_order import direct_dependents, wait_limits
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.kinds import name_key, port_keys
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import PROXY_NETWORK_ID
from pyswarm.proto.model.objects import Removal, Revision, Service, revision_id
from pyswarm.proto.model.states import TaskState

DEPENDENT_REMOVAL_SECONDS: Final = 2.0
"""How long a removed service waits for a dependent to be removed too. Docker's CLI removes them one by one, by name."""


def record_removals(snapshot: Snapshot, services: Sequence[Service]) -> list[Update]:
    """Return the changes that go with the deletion of these services, which belong to one stack."""
    stack = services[0].stack if services else ""
    if not stack:
        return []

    # The stop order covers the stack's existing services, and those that were removed but may still run.
    existing = snapshot.found_by(Service, "stack", stack)
    removed = {revision.service_id: revision for revision in _removed_neighbours(snapshot, services)}
    graph = _dependency_graph(existing, removed)
    if not graph:
        return []

    templates = {id: revision.task_template for id, revision in removed.items()}
    templates |= {service.id: service.spec.task_template for service in existing}
    dependents = direct_dependents(graph)
    limits = wait_limits(dependents, templates)

    changes = []
    for service in services:
        removal = Removal(stack, _dependency_names(service))
        if dependents.get(service.id):
            removal = replace(
                removal,
                dependent_ids=tuple(dependents[service.id]),
                wait_seconds=DEPENDENT_REMOVAL_SECONDS + limits[service.id],
                virtual_addresses=service.virtual_addresses,
                replica_addresses=replica_addresses(service),
            )

        is_in_stop_order = bool(removal.depends_on or removal.dependent_ids)
        revision = snapshot.revision(revision_id(service.id, service.spec_version))
        if is_in_stop_order and revision is not None:
            changes.append(Update(replace(revision, removal=removal)))
    return changes


def waiting_revision(snapshot: Snapshot, service_id: str) -> Revision | None:
    """Return the last revision of a removed service whose wait for its dependents has not been ended."""
    revisions = snapshot.revisions_of_service(service_id)
    return next((r for r in revisions if r.removal is not None and r.removal.dependent_ids), None)


def must_wait(snapshot: Snapshot, revision: Revision, *, waited_seconds: float) -> bool:
    """Whether the service of a `waiting_revision` still has to run."""
    assert revision.removal is not None
    if waited_seconds >= revision.removal.wait_seconds or is_superseded(snapshot, revision):
        return False
    return any(_is_awaited(snapshot, id, waited_seconds) for id in revision.removal.dependent_ids)


def without_wait(revision: Revision) -> Revision:
    assert revision.removal is not None
    return replace(revision, removal=Removal(revision.removal.stack, revision.removal.depends_on))


def is_superseded(snapshot: Snapshot, revision: Revision) -> bool:
    """Whether something new has taken a removed service's name, or one of its ports or addresses."""
    assert revision.removal is not None
    addresses = [vip.address for vip in revision.removal.virtual_addresses]
    addresses += revision.removal.replica_addresses.values()
    return (
        snapshot.service_by_name(revision.service_name) is not None
        or any(snapshot.ids_by(Service, "port", key) for port in revision.ports for key in port_keys(port))
        or any(map(snapshot.claimant_of, addresses))
    )


def replica_addresses(service: Service) -> Mapping[str, str]:
    """Return the addresses of a service's only replica. After a scale-down, it has others until they have stopped."""
    addressed = [identity.addresses for identity in service.identities if identity.addresses]
    return addressed[0] if len(addressed) == 1 and is_addressed_directly(service.spec) else {}


def _is_awaited(snapshot: Snapshot, dependent_id: str, waited_seconds: float) -> bool:
    if snapshot.service(dependent_id) is not None:
        return waited_seconds < DEPENDENT_REMOVAL_SECONDS
    # A dependent that has no task, such as a completed migration, may still wait for dependents of its own.
    if waiting_revision(snapshot, dependent_id) is not None:
        return True
    return any(
        TaskState.ASSIGNED <= task.state <= TaskState.RUNNING and not is_lost(snapshot.node(task.node_id))
        for task in snapshot.tasks_of_service(dependent_id)
    )


def _removed_neighbours(snapshot: Snapshot, services: Sequence[Service]) -> Iterator[Revision]:
    """Yield the last revisions of the stack's services that were removed earlier and share a network with these."""
    network_ids = {reference.network_id for service in services for reference in service.spec.task_template.networks}
    for network_id in sorted(network_ids - {PROXY_NETWORK_ID}):
        for revision in snapshot.found_by(Revision, "network", network_id):
            if revision.removal is not None and revision.removal.stack == services[0].stack:
                yield revision


def _dependency_graph(existing: Collection[Service], removed: Mapping[str, Revision]) -> dict[str, list[str]]:
    """Return the ids of each service's dependencies. `removed` has the last revisions of removed services by id."""
    depends_on = {id: revision.removal.depends_on for id, revision in removed.items() if revision.removal}
    depends_on |= {service.id: _dependency_names(service) for service in existing if service.spec.depends_on}
    if not depends_on:
        return {}

    # If a removed service's name has been taken again, it means the existing service.
    id_by_name = {name_key(revision.service_name): id for id, revision in removed.items()}
    id_by_name |= {name_key(service.spec.name): service.id for service in existing}
    return {id: [id_by_name[name] for name in names if name in id_by_name] for id, names in depends_on.items()}


def _dependency_names(service: Service) -> tuple[str, ...]:
    return tuple(sorted({name_key(dependency.service) for dependency in service.spec.depends_on}))
