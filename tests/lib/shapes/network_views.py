"""Shapes of clusters for the network updates that nodes receive."""

from collections.abc import Sequence
from functools import partial
from ipaddress import IPv4Address

from lib.network.expected_views import a_peer_node, a_service_on, an_overlay, with_aliases
from lib.shapes.parts import TASKS_OF_A_NODE, Work, replicas, shape, snapshot_of
from lib.specs.builders import a_revision
from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.networks.network_table import NetworkTable
from pyswarm.manager.core.dispatcher.networks.node_numbers import NodeNumbers
from pyswarm.manager.core.dispatcher.networks.release import Releases
from pyswarm.manager.core.dispatcher.networks.sent_networks import SentNetworks
from pyswarm.manager.core.dispatcher.networks.views import full_network_update
from pyswarm.manager.core.dispatcher.reports import withdrawal_reports
from pyswarm.manager.core.operations.stacks import remove_stack
from pyswarm.manager.core.orchestrator.reaper import reap
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import STACK_LABEL, Attachment, Node, Service, Task
from pyswarm.proto.model.spec import Dependency
from pyswarm.proto.model.states import NodeState, TaskState

FIRST = IPv4Address("10.0.0.2")
NETWORK = an_overlay(ipv6=True)


def _peers(tasks: int) -> list[Node]:
    return [a_peer_node(number + 1) for number in range(max(1, tasks // TASKS_OF_A_NODE))]


def _on_network(services: Sequence[Service], each: int, places: Sequence[Node]) -> Snapshot:
    """Return a cluster with so many tasks of each service, and a container on each node that was connected by hand."""
    tasks = [task for service in services for task in replicas(service, each, places)]
    placed: list[Task] = [
        replace(task, node_id=places[n % len(places)].id, addresses=(str(FIRST + n),)) for n, task in enumerate(tasks)
    ]
    attached = [
        Attachment(f"a{n}", 1, network_id=NETWORK.id, node_id=node.id, address=str(FIRST + len(tasks) + n))
        for n, node in enumerate(places)
    ]
    return snapshot_of([NETWORK], services, map(a_revision, services), places, placed, attached)


def _one_service(size: int) -> Snapshot:
    return _on_network([a_service_on("web", NETWORK.id, published=80)], size, _peers(size))


def _many_services(size: int) -> Snapshot:
    return _on_network([a_service_on(f"s{n}", NETWORK.id, published=1 + n) for n in range(size)], 1, _peers(size))


def _followed(snapshot: Snapshot, changes: Sequence[Change]) -> Work:
    """Return the work of filling a table, applying a commit to it, and sending both to all nodes."""
    later, events = snapshot.step(changes, version=snapshot.version + 1)

    def follow() -> object:
        table, sessions = NetworkTable(), [SentNetworks(node.id) for node in snapshot.nodes()]
        list(table.fill(snapshot))
        updates = [session.catch_up(table) for session in sessions]
        table.follow(events, later)
        return updates, [session.catch_up(table) for session in sessions]

    return follow


@shape(full_network_update, "one service with many tasks")
def _(size: int) -> Work:
    return partial(full_network_update, _one_service(size), NETWORK)


@shape(full_network_update, "many services")
def _(size: int) -> Work:
    return partial(full_network_update, _many_services(size), NETWORK)


@shape(NetworkTable, "all tasks of a service with a port are asked to stop")
def _(size: int) -> Work:
    snapshot = _one_service(size)
    return _followed(snapshot, [Update(replace(task, desired_state=TaskState.REMOVE)) for task in snapshot.tasks()])


@shape(NetworkTable, "half of the nodes of many services with ports go down")
def _(size: int) -> Work:
    snapshot = _many_services(size)
    lost = [a_peer_node(node.number, state=NodeState.DOWN) for node in snapshot.nodes() if node.number % 2]
    return _followed(snapshot, list(map(Update, lost)))


@shape(NetworkTable, "every slot of a service with task aliases gets a replacement that waits")
def _(size: int) -> Work:
    service = with_aliases(a_service_on("db", NETWORK.id), ready=("ready",), task=("db-{{.Task.Ordinal}}", "all"))
    snapshot = _on_network([service], size, _peers(size))
    replacements = [
        replace(task, id=f"next{n}", desired_state=TaskState.READY, addresses=(str(FIRST + 2 * size + n),))
        for n, task in enumerate(snapshot.tasks())
    ]
    return _followed(snapshot, list(map(Create, replacements)))


@shape(remove_stack, "with a chain of dependencies, until each service has waited once")
def _(size: int) -> Work:
    members = [
        a_service_on(f"s{n}", NETWORK.id, labels={STACK_LABEL: "shop"}, depends_on=(Dependency(f"s{n + 1}"),))
        for n in range(size)
    ]
    snapshot = _on_network(members, 1, _peers(size))

    def remove() -> object:
        removed = snapshot.with_changes(remove_stack(snapshot, "shop")[0].changes, version=snapshot.version + 1)
        return full_network_update(removed, NETWORK), [reap(removed, service.id, now=0.0) for service in members]

    return remove


@shape(Releases, "many tasks wait for many nodes")
def _(size: int) -> Work:
    def wait() -> object:
        releases, ids = Releases(), [f"n{number}" for number in range(size)]
        releases.hold([(id, "task") for id in ids], ids, until=2.0)
        for id in ids[::2]:
            releases.opened(id, "session")
            releases.request_receipt(id, "session", 1)
            releases.received(id, "session", 1)
        return releases.expired(now=2.0)

    return wait


@shape(NodeNumbers, "as many nodes join as there are")
def _(size: int) -> Work:
    size = max(1, size // 20)  # both halves of the largest cluster get a number
    snapshot = snapshot_of(_peers(size * TASKS_OF_A_NODE))

    def give() -> object:
        numbers = NodeNumbers(snapshot)
        return [numbers.number_for(snapshot, f"new{number}") for number in range(size)]

    return give


@shape(withdrawal_reports, "a node with many tasks withdraws")
def _(size: int) -> Work:
    return partial(withdrawal_reports, _on_network([a_service_on("web", NETWORK.id)], size, _peers(1)), "n1")
