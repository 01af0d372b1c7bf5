"""Shapes of clusters for what is decided about networks and their addresses."""

from collections.abc import Sequence
from functools import partial
from ipaddress import IPv4Address
from typing import Any

from lib.managers.features import FEATURES, apply_stack
from lib.shapes.parts import NOW, Work, nodes, nodes_for, replicas, shape, snapshot_of
from lib.specs.builders import (
    a_cluster,
    a_network,
    a_revision,
    a_service,
    a_service_spec,
    counting_ids,
    with_overlay,
)
from msgspec.structs import replace

from pyswarm.common.rules.network import site_ranges
from pyswarm.common.rules.node_support.agent_features import PRIVATE_PORTS
from pyswarm.manager.api.explain.explanation import explain_node, explain_service, explain_task
from pyswarm.manager.core.allocator import hosts, subnets
from pyswarm.manager.core.allocator.port_access import why_not_enforceable
from pyswarm.manager.core.leader.pending_tasks import PendingTasks
from pyswarm.manager.core.operations.attachments import (
    attachment_id,
    connect,
    connect_standalone,
    disconnect,
    disconnect_standalone,
)
from pyswarm.manager.core.operations.network_removal import plan_cleanup, prune_networks, remove_network
from pyswarm.manager.core.operations.networks import create_network
from pyswarm.manager.core.operations.services import update_service
from pyswarm.manager.core.operations.stack_networks import apply_networks, check_no_implicit_detach
from pyswarm.manager.core.operations.stacks import remove_stack
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.watch import Commit
from pyswarm.proto.model.networks import NetworkSpec, Subnet
from pyswarm.proto.model.objects import STACK_LABEL, Attachment, Network, Node, Service, Task
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import TaskState

FIRST = IPv4Address("10.0.0.2")
WIDE = "10.0.0.0/13"
WEB = a_service(networks=("net",))
SMALL = 26
"""The prefix length at which 10.0.0.0/8 fits 150,000 networks."""
OF_SHOP = {STACK_LABEL: "shop"}


def cold(work: Work) -> Work:
    """Parsed subnets are cached: entries left by other shapes would speed up only the small sizes."""
    subnets._parse_or_none.cache_clear()
    site_ranges._site_and_route.cache_clear()
    hosts._hosts.cache_clear()
    return work


def subnet(number: int, length: int, pool: str = "10.0.0.0") -> str:
    return f"{IPv4Address(pool) + (number << 32 - length)}/{length}"


def carrying(places: Sequence[Node]) -> list[Node]:
    return [with_overlay(node, n, routed=(subnet(n, 28),)) for n, node in enumerate(places, start=1)]


def many_networks(count: int, **of_spec: Any) -> list[Network]:
    return [a_network(f"net{n:06}", subnet(n, SMALL), **of_spec) for n in range(count)]


def with_addresses(tasks: Sequence[Task]) -> list[Task]:
    return [replace(task, addresses=(str(FIRST + n),)) for n, task in enumerate(tasks)]


def network_for(tasks: int) -> Network:
    """Return a network that so many tasks fill: its other addresses lie behind its range or are auxiliary ones."""
    network = a_network("net", WIDE)
    bits = (tasks + 1).bit_length()
    others = {f"aux{n}": str(FIRST + n) for n in range(tasks, (1 << bits) - 2)}
    return replace(network, subnets=(Subnet(WIDE, f"10.0.0.0/{32 - bits}", "10.0.0.1", others),))


def running(size: int) -> tuple[list[Node], list[Task]]:
    places = carrying(nodes_for(size))
    return places, with_addresses(replicas(WEB, size, places))


def connected(tasks: Sequence[Task]) -> list[Attachment]:
    return [
        Attachment(
            attachment_id(t.id, "net"),
            1,
            network_id="net",
            node_id=t.node_id,
            container_id=t.id,
            address=t.addresses[0],
        )
        for t in with_addresses(tasks)
    ]


@shape(create_network, "among many networks, on many nodes with routes of their own")
def _(size: int) -> Work:
    snapshot = snapshot_of(many_networks(size), carrying(nodes(size)))
    return cold(partial(create_network, snapshot, NetworkSpec("new", ipv6=True), new_id=lambda: "new"))


@shape(apply_stack, "a network for each service, half of them with a named subnet")
def _(size: int) -> Work:
    size //= 4
    networks = [
        NetworkSpec(f"net{n}", subnets=(Subnet(subnet(n, 28, "172.16.0.0")),) if n % 2 else ()) for n in range(size)
    ]
    specs = [a_service_spec(f"s{n}", labels=OF_SHOP, networks=(f"net{n}",)) for n in range(size)]
    new_id = partial(next, counting_ids())
    snapshot = Snapshot.of(replace(a_cluster(spec=ClusterSpec(subnet_size=SMALL)), format=FORMAT), version=1)
    return cold(
        partial(apply_stack, snapshot, "shop", specs, networks=networks, prune=True, new_id=new_id, hooks=FEATURES)
    )


@shape(apply_stack, "all services on one network, of which they fill more than half")
def _(size: int) -> Work:
    specs = [a_service_spec(f"s{n}", labels=OF_SHOP, networks=("net",)) for n in range(size // 4)]
    (filled,) = network_for(len(specs)).subnets
    networks = [NetworkSpec("net", subnets=(replace(filled, aux_addresses={}),))]
    new_id = partial(next, counting_ids())
    return partial(
        apply_stack, snapshot_of(), "shop", specs, networks=networks, prune=False, new_id=new_id, hooks=FEATURES
    )


@shape(apply_networks, "many existing networks on many nodes")
def _(size: int) -> Work:
    networks = many_networks(size, labels=OF_SHOP)
    snapshot, specs = snapshot_of(networks, nodes_for(size)), [network.spec for network in networks]
    return cold(partial(apply_networks, snapshot, "shop", specs, new_id=partial(next, counting_ids())))


@shape(check_no_implicit_detach, "a stack of many services that never had a network")
def _(size: int) -> Work:
    services = [a_service(f"s{n}", labels=OF_SHOP) for n in range(size)]
    return partial(check_no_implicit_detach, snapshot_of(services), "shop", [service.spec for service in services])


@shape(remove_stack, "a network for each service")
def _(size: int) -> Work:
    networks = many_networks(size, labels=OF_SHOP)
    services = [a_service(f"s{n.id}", labels=OF_SHOP, networks=(n.id,)) for n in networks]
    places = nodes_for(size)
    tasks = [task for service in services for task in replicas(service, 1, places)]
    return partial(remove_stack, snapshot_of(networks, services, map(a_revision, services), places, tasks), "shop")


@shape(update_service, "back to a network that is going")
def _(size: int) -> Work:
    service = replace(a_service(spec_version=2), previous_spec=WEB.spec)
    snapshot = snapshot_of(
        [a_network("net", WIDE, is_going=True), service, a_revision(WEB), a_revision(service)], *running(size)
    )
    return partial(update_service, snapshot, "web", 0, service.spec, rollback=True, hooks=FEATURES)


@shape(remove_network, "its tasks are stopping")
def _(size: int) -> Work:
    network = a_network()
    return partial(remove_network, snapshot_of([network, a_revision(WEB)], *running(size)), network)


@shape(prune_networks, "all are unused")
def _(size: int) -> Work:
    networks = many_networks(size)
    return partial(prune_networks, snapshot_of(networks), [network.id for network in networks])


@shape(plan_cleanup, "many going networks, and many attachments")
def _(size: int) -> Work:
    places = nodes_for(size)
    tasks = replicas(a_service(), size, places)
    return partial(plan_cleanup, snapshot_of(many_networks(size, is_going=True), places, tasks, connected(tasks)))


@shape(connect, "to a network with many")
def _(size: int) -> Work:
    network, service, places = a_network("net", WIDE, attachable=True), a_service(), carrying(nodes_for(size))
    first, *others = tasks = replicas(service, size, places)
    snapshot = snapshot_of([network, service, a_revision(service)], places, tasks, connected(others))
    own = Attachment("", container_id="a" * 64, name="own")
    return lambda: (
        connect(snapshot, network, first),
        disconnect(snapshot, network, others[0]),
        connect_standalone(snapshot, network, places[0], own),
        disconnect_standalone(snapshot, network, others[0].id, node_id=None),
    )


@shape(schedule, "many tasks on one network")
def _(size: int) -> Work:
    waiting = replicas(WEB, size)
    snapshot = snapshot_of([a_network("net", WIDE), WEB, a_revision(WEB)], carrying(nodes_for(size)), waiting)
    return partial(schedule, snapshot, waiting, now=NOW)


@shape(schedule, "many services, each on a network of its own")
def _(size: int) -> Work:
    networks = many_networks(size)
    services = [a_service(f"s{network.id}", networks=(network.id,)) for network in networks]
    waiting = [task for service in services for task in replicas(service, 1)]
    snapshot = snapshot_of(networks, services, map(a_revision, services), carrying(nodes_for(size)), waiting)
    return cold(partial(schedule, snapshot, waiting, now=NOW))


def full(size: int, services: Sequence[Service]) -> Snapshot:
    """Return a cluster whose network is full, and in which as many tasks of `services` wait as run."""
    busy = a_service("busy", networks=("net",))
    waiting = [task for service in services for task in replicas(service, size // len(services))]
    everybody = [busy, *services]
    places = carrying(nodes(3))
    addressed = with_addresses(replicas(busy, size, places))
    return snapshot_of([network_for(size)], everybody, map(a_revision, everybody), places, addressed, waiting)


def freed_one_by_one(snapshot: Snapshot) -> Work:
    def follow(snapshot: Snapshot) -> None:
        work = PendingTasks(snapshot)
        for task in snapshot.tasks_of_service("busy"):
            changes: Sequence[Change] = [Update(replace(task, status=replace(task.status, state=TaskState.COMPLETE)))]
            while changes:
                snapshot, events = snapshot.step(changes, version=snapshot.version + 1)
                work.apply_commit(Commit(snapshot.version, events, snapshot))
                tasks = work.take(2_000, snapshot)
                changes = schedule(snapshot, tasks, now=NOW, table=work.table).changes
                work.decided(tasks, changes, snapshot)
        assert all(task.addresses for task in snapshot.tasks())

    return partial(follow, snapshot)


@shape(PendingTasks, "many tasks of one service wait for an address")
def _(size: int) -> Work:
    return freed_one_by_one(full(size // 4, [WEB]))


@shape(PendingTasks, "many services of one task wait for an address")
def _(size: int) -> Work:
    return freed_one_by_one(full(size // 4, [a_service(f"s{n:06}", networks=("net",)) for n in range(size // 4)]))


@shape(why_not_enforceable, "a service has many tasks, all on nodes that keep ports private")
def _(size: int) -> Work:
    places = [replace(n, description=replace(n.description, features=(PRIVATE_PORTS,))) for n in nodes_for(size)]
    snapshot = snapshot_of([a_cluster(), WEB], places, replicas(WEB, size, places))
    assert not why_not_enforceable(snapshot, WEB)
    return partial(why_not_enforceable, snapshot, WEB)


@shape(explain_service, "its network is full")
def _(size: int) -> Work:
    snapshot = full(size, [WEB])
    snapshot = snapshot.with_changes(schedule(snapshot, snapshot.tasks_of_service("web"), now=NOW).changes, version=2)
    task, node = snapshot.tasks_of_service("web")[0], next(snapshot.nodes())
    return lambda: (
        explain_service(snapshot, WEB, []),
        explain_task(snapshot, task, []),
        explain_node(snapshot, node, []),
    )
