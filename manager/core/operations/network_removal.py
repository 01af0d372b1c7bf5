"""Plan the removal and pruning of networks, and the cleanup of stale attachments (pure).

Only long-lived users prevent a network's removal. Tasks that are stopping still need the network, and so does a
service's last working version until its update has completed. Meanwhile the network is marked `is_going`: its name is
free but its subnet is not. The leader then deletes it (leader/networks.py).
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.values.human import plural
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.manager.core.allocator.network_usage import may_still_run, tasks_on
from pyswarm.manager.core.ownership.dependents import Dependents
from pyswarm.manager.core.ownership.references import Dependent, Need
from pyswarm.manager.core.references.proxy_network import has_routes
from pyswarm.manager.core.tasks.managed_objects import MANAGED_REMEDY
from pyswarm.manager.core.tasks.revisions import is_fallback
from pyswarm.manager.hidden_names import mask_names
from pyswarm.manager.store.changes import Change, Delete, Plan, Update
from pyswarm.manager.store.kinds import KIND_OF, YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.networks import PROXY_NETWORK_ID
from pyswarm.proto.model.objects import Attachment, Network, Revision, Service, Task

NAMES_MAX: Final = 10


class NetworkUse(NamedTuple):
    """What keeps a network from being removed, such as "services a, b"."""

    users: str
    remedy: str
    has_endpoints: bool = False


def remove_network(snapshot: Snapshot, network: Network) -> Plan:
    """Raises FailedPrecondition, naming the users, while services, live tasks or other networks use the network."""
    name = network.spec.name
    if network.id == PROXY_NETWORK_ID and has_routes(snapshot):
        raise FailedPrecondition(f"network {name} is managed by pyswarm for routes", remedy=MANAGED_REMEDY)
    if (use := current_use(snapshot, network) or _use_by_earlier_tasks(snapshot, network)) is not None:
        subject = f"configuration network {name}" if network.spec.config_only else f"network {name}"
        subject += " has active endpoints: it" if use.has_endpoints else ""
        raise FailedPrecondition(f"{subject} is in use by {use.users}", remedy=use.remedy)
    return Plan(network_removal_changes(snapshot, network), why=f"network {name} was removed")


def is_used(snapshot: Snapshot, network: Network) -> bool:
    """Whether something keeps a network from being removed."""
    return any(_live_dependents(snapshot, network, Need.TASK))


def current_use(snapshot: Snapshot, network: Network) -> NetworkUse | None:
    """Describe what still uses a network. Tasks whose service has left it do not count."""
    name, dependents = network.spec.name, list(_live_dependents(snapshot, network, Need.NOW))
    holders = [dependent.holder for dependent, _ in dependents]
    if derived := [h.spec.name for h in holders if isinstance(h, Network)]:
        remedy = f"Remove that network first: `pyswarm network rm {mask_names(derived[0])}`."
        return NetworkUse(describe_names("network", derived), remedy)
    if services := sorted({h.spec.name for h in holders if isinstance(h, Service)}):
        flag = "--force" if network.id == PROXY_NETWORK_ID else f"--network-rm {name}"
        remedy = f"Remove it from the service first: `pyswarm service update {flag} {mask_names(services[0])}`."
        return NetworkUse(describe_names("service", services), remedy)
    if connected := [container_name(snapshot, task) for _, tasks in dependents for task in tasks]:
        remedy = f"Disconnect it first: `pyswarm network disconnect {name} {mask_names(connected[0])}`."
        return NetworkUse(describe_names("task", connected), remedy)
    if standalone := [h.name for h in holders if isinstance(h, Attachment)]:
        remedy = f"Stop it first, or on its node: `pyswarm network disconnect {name} {mask_names(standalone[0])}`."
        return NetworkUse(describe_names("container", standalone), remedy, has_endpoints=True)
    others = (f"{KIND_OF[type(h)].name} {mask_names(h.id)}" for h in holders)
    return next((NetworkUse(user, f"Change or remove {user} first.") for user in others), None)


def _use_by_earlier_tasks(snapshot: Snapshot, network: Network) -> NetworkUse | None:
    names = [
        container_name(snapshot, task) for _, tasks in _live_dependents(snapshot, network, Need.TASK) for task in tasks
    ]
    remedy = "Their service has left the network: try again when its update has replaced them."
    return NetworkUse(describe_names("task", names), remedy) if names else None


def _live_dependents(snapshot: Snapshot, network: Network, need: Need) -> Iterator[tuple[Dependent, list[Task]]]:
    """Yield the dependents with their live tasks, but not those whose tasks are all about to be stopped."""
    dependents = Dependents(snapshot)
    for dependent in dependents.of(network, need):
        tasks = dependents.tasks_of(dependent)
        live = [task for task in tasks if task.is_live and snapshot.service(task.service_id) is not None]
        if live or not tasks:
            yield dependent, live


def prune_networks(snapshot: Snapshot, ids: Iterable[str]) -> tuple[Plan, tuple[str, ...]]:
    """Return a plan that removes the unused networks among `ids`, and their names."""
    networks = (snapshot.find(Network, id) for id in dict.fromkeys(ids))
    unused = [
        network
        for network in networks
        if network is not None and not network.is_going and not is_used(snapshot, network)
    ]
    changes = tuple(change for network in unused for change in network_removal_changes(snapshot, network))
    names = tuple(sorted(network.spec.name for network in unused))
    return Plan(changes, why=f"{plural(len(unused), 'network')} pruned" if unused else ""), names


def network_removal_changes(snapshot: Snapshot, network: Network) -> tuple[Change, ...]:
    """Return the changes that remove a network: immediately, or once no task can need it."""
    if _last_user(snapshot, network) is not None:
        return (Update(replace(network, is_going=True)),)
    return _deletions(snapshot, network)


def plan_cleanup(snapshot: Snapshot) -> tuple[Plan, tuple[Task | Service, ...]]:
    """Delete removed networks that nothing runs on any more, and the attachments of containers that have ended.

    Also returns the awaited tasks and services: nothing more can be deleted until one of them, or a task's node,
    changes. The end of a standalone container is reported by its node; its attachment also goes with that node.
    """
    changes: dict[Change, None] = {}
    awaited: list[Task | Service] = []
    for attachment in snapshot.all(Attachment):
        task = snapshot.task(attachment.container_id)
        has_ended = task.state.is_terminal if task is not None else not is_standalone_id(attachment.container_id)
        if has_ended or snapshot.node(attachment.node_id) is None:
            changes[Delete("attachment", attachment.id, attachment.version)] = None
        elif task is not None:
            awaited.append(task)
    for network in snapshot.found_by(Network, "going", YES):
        if (last := _last_user(snapshot, network)) is not None:
            awaited.append(last)
        else:
            changes.update(dict.fromkeys(_deletions(snapshot, network)))
    why = "cleaning up removed networks and stale attachments" if changes else ""
    return Plan(tuple(changes), why=why), tuple(awaited)


def container_name(snapshot: Snapshot, task: Task) -> str:
    revision = snapshot.revision_of(task)
    return f"{revision.service_name if revision is not None else task.service_id}.{task.slot or task.node_id}.{task.id}"


def describe_names(kind: str, names: Sequence[str]) -> str:
    """Return "service a", or "services a, b and 3 more"."""
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return f"{kind}{'s' if len(names) > 1 else ''} {mask_names(*islice(names, NAMES_MAX))}{more}"


def _last_user(snapshot: Snapshot, network: Network) -> Task | Service | None:
    """Return a service or task that still needs the network. Of tasks it is the last, since they stop in slot order."""
    for revision in snapshot.found_by(Revision, "network", network.id):
        if is_fallback(snapshot, revision):
            return snapshot.service(revision.service_id)

    connected = (snapshot.task(item.container_id) for item in snapshot.found_by(Attachment, "network", network.id))
    tasks = [task for task in chain(connected, tasks_on(snapshot, network.id)) if task is not None]
    return next((task for task in reversed(tasks) if may_still_run(snapshot, task)), None)


def _deletions(snapshot: Snapshot, network: Network) -> tuple[Change, ...]:
    attachments = snapshot.found_by(Attachment, "network", network.id)
    return (
        *(Delete("attachment", a.id, a.version) for a in attachments),
        Delete("network", network.id, network.version),
    )
