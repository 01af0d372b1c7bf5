"""Give each slot of a persistent service a host name and addresses, and hand them to its tasks (pure).

The service holds the addresses, so they outlast its tasks, a stop and a power cut. A new task gets a copy of its slot's
identity, and scheduler/slot_addresses.py places it once no other task uses those addresses.
"""

from collections.abc import Container, Iterable, Sequence
from itertools import islice
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.storage.persistence import replica_hostname
from pyswarm.common.rules.tasks.slot_history import attempts_by_slot
from pyswarm.manager.core.allocator.hosts import address_for
from pyswarm.manager.core.allocator.network_usage import networks_of
from pyswarm.manager.core.allocator.virtual_ips import reserved_address
from pyswarm.manager.core.health.current_tasks import current_tasks
from pyswarm.manager.core.tasks.network_support import addressed_network_ids
from pyswarm.manager.core.tasks.revisions import revisions_in_use
from pyswarm.manager.store.changes import Change, Create, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import PROXY_NETWORK_ID, Identity
from pyswarm.proto.model.objects import Network, Service, Task
from pyswarm.proto.model.spec import TaskSpec
from pyswarm.proto.model.states import TaskState

ADOPTIONS_PER_PLAN: Final = 20
"""An address passes from a task to its service within one Raft entry, so such a plan must not be split."""

_DEFAULT_HOSTNAME_LENGTH: Final = 12
"""Without an identity, a task's host name is this much of its id."""


def adopt_identities(snapshot: Snapshot, service: Service) -> Plan:
    """Make the present host name and addresses of each slot its identity, if it has none. No task restarts for this."""
    if not service.keeps.identity:
        return Plan()

    identities = {identity.slot: identity for identity in service.identities}
    slots = attempts_by_slot(service, current_tasks(snapshot, service))
    unrecorded = (tasks for tasks in slots if _needs_adoption(service, tasks, has_identity=tasks[0].slot in identities))

    changes: list[Change] = []
    taken: set[str] = set()
    for tasks in islice(unrecorded, ADOPTIONS_PER_PLAN):
        source = _present_task(tasks)
        identity = _identity_of(snapshot, source, taken)
        identities[source.slot] = identity
        taken.update(identity.addresses.values())

        # The tasks that have yet to be placed get the identity, and so does its source unless that has ended.
        users = [task for task in tasks if task.is_live and not _is_placed(task)]
        if not source.state.is_terminal:
            users.append(source)
        changes += [Update(replace(task, identity=identity)) for task in users]

    adopted = replace(service, identities=tuple(identities[slot] for slot in sorted(identities)))
    if adopted == service and not changes:
        return Plan()
    return Plan((Update(adopted), *changes), why="its replicas keep their host names and addresses")


def apply_identities(snapshot: Snapshot, service: Service, plan: Plan) -> Plan:
    """Return a service's plan with identities for its new tasks, and without the addresses that nothing needs."""
    if not (service.identities or service.keeps.identity):
        return plan
    planned = next(filter(None, map(_updated_service, plan.changes)), service)
    if planned.spec_version != service.spec_version:
        return plan  # a rollback has just begun, and may have taken virtual IPs

    table = _IdentityTable(snapshot, service)
    changes = [table.assign(change) for change in plan.changes if _updated_service(change) is None]
    if not plan.changes:
        table.release_unused()
    planned = replace(planned, identities=table.identities())
    return replace(plan, changes=tuple(changes) if planned == service else (Update(planned), *changes))


class _IdentityTable:
    """The identities of one service, as they will be after a plan."""

    def __init__(self, snapshot: Snapshot, service: Service) -> None:
        self._snapshot, self._service = snapshot, service
        self._by_slot = {identity.slot: identity for identity in service.identities}
        self._allocated: set[str] = set()
        self._full_network_ids: set[str] = set()

    def identities(self) -> tuple[Identity, ...]:
        return tuple(self._by_slot[slot] for slot in sorted(self._by_slot))

    def assign(self, change: Change) -> Change:
        """Give a task that is being created its slot's identity, with an address on each of its networks."""
        task = change.object if isinstance(change, Create) else None
        if not isinstance(task, Task) or not self._service.keeps.identity:
            return change
        identity = self._by_slot.get(task.slot) or self._new_identity(task.slot)

        addresses = dict(identity.addresses)
        revision = self._snapshot.revision_of(task)
        for network in _networks_with_identity(self._snapshot, revision.task_template) if revision else ():
            # If the network is full, the scheduler makes the task wait for an ordinary address.
            if network.id not in addresses and (address := self._allocate(network, task.slot)):
                addresses[network.id] = address

        identity = self._by_slot[task.slot] = replace(identity, addresses=addresses)
        return Create(replace(task, identity=identity))

    def release_unused(self) -> None:
        """A slot that was scaled away keeps only a host name that it could not get again."""
        snapshot, service = self._snapshot, self._service
        tasks = current_tasks(snapshot, service)
        if service.keeps.identity:
            slots = {task.slot for task in tasks}
        else:
            slots = {task.slot for task in tasks if task.identity is not None and not task.state.is_terminal}
        templates = [revision.task_template for revision in revisions_in_use(snapshot, service)]
        network_ids = {reference.network_id for template in templates for reference in template.networks}

        for slot, identity in list(self._by_slot.items()):
            if slot in slots:
                addresses = {id: address for id, address in identity.addresses.items() if id in network_ids}
                self._by_slot[slot] = replace(identity, addresses=addresses)
            elif service.keeps.identity and identity.hostname != self._new_identity(slot).hostname:
                self._by_slot[slot] = replace(identity, addresses={})
            else:
                del self._by_slot[slot]

    def _new_identity(self, slot: int) -> Identity:
        return Identity(slot, replica_hostname(self._service.spec.name, slot))

    def _allocate(self, network: Network, slot: int) -> str:
        """Return the service's `ipv4_address` if that is still free, or else one that follows from the slot's name."""
        if network.id in self._full_network_ids:
            return ""
        snapshot, name = self._snapshot, self._service.spec.name
        address = reserved_address(network, name)
        # A task of a removed service may still use it. The scheduler waits for that task.
        if not address or address in self._allocated or snapshot.claimant_of(address):
            address = address_for(snapshot, network, f"{name}.{slot}", taken=self._allocated)

        if address:
            self._allocated.add(address)
        else:
            self._full_network_ids.add(network.id)
        return address


def _needs_adoption(service: Service, tasks: Sequence[Task], *, has_identity: bool) -> bool:
    """Whether a slot has run without an identity: before format 7, or before the service became persistent."""
    if not has_identity:
        return any(map(_is_placed, tasks))
    # A start-first update may have been under way then. Its new task has other addresses, and is all that is left.
    live = [task for task in tasks if task.is_live]
    is_settled = len(live) == 1 and _is_placed(live[0]) and live[0].spec_version == service.spec_version
    return is_settled and live[0].identity is None


def _present_task(tasks: Iterable[Task]) -> Task:
    """Return the task whose host name and addresses the slot's program has, or had last."""
    placed = [task for task in tasks if _is_placed(task)]
    live = [task for task in placed if task.is_live]
    running = [task for task in live if task.state is TaskState.RUNNING]
    return (running or live or placed)[-1]


def _identity_of(snapshot: Snapshot, task: Task, taken: Container[str]) -> Identity:
    """The addresses of a task that has ended may have gone to others."""
    revision = snapshot.revision_of(task)
    network_ids = addressed_network_ids(revision.task_template.networks) if revision else ()
    addresses = {
        network_id: address
        for network_id, address in zip(network_ids, task.addresses, strict=False)
        if network_id != PROXY_NETWORK_ID and address not in taken and snapshot.holder_of(address) in ("", task.id)
    }
    hostname = task.id[:_DEFAULT_HOSTNAME_LENGTH] if task.identity is None else task.identity.hostname
    return Identity(task.slot, hostname, addresses)


def _networks_with_identity(snapshot: Snapshot, template: TaskSpec) -> list[Network]:
    """No program learns its address on the proxy's network, which may return with another subnet."""
    return [network for network in networks_of(snapshot, template) if network.id != PROXY_NETWORK_ID]


def _is_placed(task: Task) -> bool:
    return task.state >= TaskState.ASSIGNED


def _updated_service(change: Change) -> Service | None:
    return change.object if isinstance(change, Update) and isinstance(change.object, Service) else None
