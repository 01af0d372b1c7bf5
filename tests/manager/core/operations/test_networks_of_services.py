"""Services on networks: virtual IPs, updates and rollbacks, `network connect`, and when a network may be removed."""

from typing import Any

import pytest
from lib.managers.features import create_service, update_service
from lib.specs.builders import a_port, a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.core.operations.attachments import connect, disconnect
from pyswarm.manager.core.operations.network_removal import prune_networks, remove_network
from pyswarm.manager.core.operations.nodes import remove_node
from pyswarm.manager.core.operations.services import remove_service
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.conflict import Conflict
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, SwarmError
from pyswarm.proto.model.networks import Subnet
from pyswarm.proto.model.objects import Attachment, Network
from pyswarm.proto.model.spec import GlobalJob, ReplicatedJob, UpdateConfig
from pyswarm.proto.model.states import PublishMode, TaskState, UpdateOrder, UpdateState

TINY = (Subnet("10.9.0.0/29"),)
START_FIRST = UpdateConfig(order=UpdateOrder.START_FIRST)


def a_world(**of_spec: Any) -> World:
    """Return a world with the networks a and b, in which `web` runs on a."""
    world = World()
    world.create_network("a", subnets=of_spec.pop("subnets", ()))
    world.create_network("b", attachable=True)
    world.create(a_service_spec(**{"networks": ("a",), **of_spec}))
    world.settle()
    return world


def virtual(world: World) -> list[str]:
    return [each.address for each in world.service("web").virtual_addresses]


def remove(world: World, name: str) -> None:
    world.apply(remove_network(world.snapshot, world.network(name)).changes)


def roll_back(world: World) -> None:
    web = world.service("web")
    world.apply(update_service(world.snapshot, web.id, 0, web.spec, rollback=True).changes)


def test_networks_are_found_by_name_or_id_and_sorted_by_name():
    world = World()
    a, b = world.create_network("a"), world.create_network("b")
    references = world.create(a_service_spec(networks=(b.id, "A"))).spec.task_template.networks
    assert [(each.network_id, each.network_name) for each in references] == [(a.id, "a"), (b.id, "b")]
    world.create_network("settings", config_only=True)
    for networks, error in ((("a", a.id), InvalidArgument), (("c",), NotFound), (("settings",), InvalidArgument)):
        with pytest.raises(error):
            world.create(a_service_spec("other", networks=networks))


@pytest.mark.parametrize(
    "mode", [{"is_global": True}, {"job": GlobalJob()}, {"job": ReplicatedJob(2, 3)}, {"replicas": 3}]
)
def test_tasks_of_every_mode_get_addresses(mode: dict[str, Any]):
    assert len({address for task in a_world(**mode).tasks("web") for address in task.addresses}) == 3


def test_a_task_that_is_moved_gets_an_address_of_its_own():
    world = a_world()
    (before,) = world.running("web")
    world.drain(before.node_id, timeout_seconds=60)
    world.settle()
    assert [task.addresses for task in world.running("web")] == [("10.232.0.3",)]


def test_a_change_of_networks_replaces_tasks_and_keeps_the_virtual_ip_of_the_one_that_stays():
    world = a_world()
    (address,) = virtual(world)
    world.update(a_service_spec(networks=("a", "b")))
    world.settle()
    assert virtual(world)[0] == address
    assert [task.addresses for task in world.running("web")] == [("10.232.0.3", "10.232.16.2")]
    world.update(a_service_spec(networks=("b",)))
    assert address in virtual(world), "the old task still serves there"
    world.settle()
    assert (len(virtual(world)), world.snapshot.holder_of(address)) == (1, "")


def test_a_change_of_endpoint_mode_changes_the_virtual_ip_and_no_task():
    world = a_world(endpoint_mode="")
    running, addresses = world.running("web"), virtual(world)
    assert len(addresses) == 1
    for mode, expected in (("dnsrr", []), ("vip", addresses)):
        world.update(a_service_spec(networks=("a",), endpoint_mode=mode))
        world.settle()
        assert (virtual(world), world.running("web")) == (expected, running)


def test_a_new_service_does_not_inherit_the_virtual_ip_of_one_that_was_just_removed():
    world = a_world()
    (address,) = virtual(world)
    world.apply(remove_service(world.snapshot, world.service("web").id).changes)
    assert world.create(a_service_spec("db", networks=("a",))).virtual_addresses[0].address != address
    assert world.create(a_service_spec("web", networks=("a",))).virtual_addresses[0].address == address


def test_on_the_network_host_nothing_is_published_and_no_task_has_an_address():
    world = World()
    ports = (a_port(mode=PublishMode.INGRESS),)
    web = world.create(a_service_spec(networks=("host",), ports=ports))
    world.settle()
    assert (web.ports, web.virtual_addresses, world.running("web")[0].addresses) == ((), (), ())


def test_on_a_full_network_a_start_first_update_stops_first():
    world = a_world(subnets=TINY, replicas=4, update=START_FIRST)
    world.update(a_service_spec(image="web:2", networks=("a",), replicas=4, update=START_FIRST))
    world.settle()
    assert [task.spec_version for task in world.running("web")] == [2] * 4


def test_a_task_is_not_stopped_for_one_that_waits_for_a_network_which_it_is_not_on():
    world = a_world(networks=("b",), subnets=TINY, update=START_FIRST)
    world.create(a_service_spec("filler", networks=("a",), replicas=3))
    world.settle()
    running = world.running("web")
    world.update(a_service_spec(networks=("a", "b"), update=START_FIRST))
    world.settle()
    assert world.running("web") == running


def test_only_services_and_live_tasks_keep_a_network_from_being_removed_and_they_are_named():
    world = a_world()
    (task,) = world.running("web")
    with pytest.raises(FailedPrecondition, match=r"in use by service web\n.*--network-rm a web"):
        remove(world, "a")
    world.update(a_service_spec())
    with pytest.raises(FailedPrecondition, match=f"in use by task web.1.{task.id}"):
        remove(world, "a")
    world.settle()
    assert world.snapshot.task(task.id) is not None
    remove(world, "a")
    assert [network.spec.name for network in world.snapshot.all(Network)] == ["b"]


def test_a_network_being_removed_waits_for_its_tasks_until_their_node_is_lost():
    world = a_world()
    (task,), id = world.running("web"), world.network("a").id
    world.dead.add(task.node_id)
    world.apply(remove_service(world.snapshot, task.service_id).changes)
    remove(world, "a")
    world.settle()
    assert world.snapshot.find(Network, id) is not None
    with pytest.raises(NotFound):
        world.create(a_service_spec(networks=(id,)))
    world.kill(task.node_id)
    world.round()
    assert (world.snapshot.find(Network, id), world.snapshot.holder_of(task.addresses[0])) == (None, task.id)


def test_a_service_is_not_written_when_its_network_was_removed_since_that_was_decided():
    world = a_world()
    plan = create_service(world.snapshot, a_service_spec("late", networks=("b",)), new_id=world.new_id)
    remove(world, "b")
    with pytest.raises(Conflict):
        world.apply(plan.changes)


def test_pruning_takes_those_of_the_named_networks_that_nothing_uses():
    world = a_world()
    world.create_network("base", config_only=True)
    world.create_network("unnamed", config_from="base")
    plan, names = prune_networks(
        world.snapshot, [*(world.network(name).id for name in ("a", "b", "b", "base")), "gone"]
    )
    world.apply(plan.changes)
    assert names == ("b",)
    with pytest.raises(FailedPrecondition, match="in use by network unnamed"):
        remove(world, "base")


def test_a_rollback_to_a_removed_network_is_rejected_and_works_once_it_is_recreated():
    world = a_world()
    world.update(a_service_spec())
    world.settle()
    remove(world, "a")
    with pytest.raises(FailedPrecondition, match="was on network a before, which has been removed"):
        roll_back(world)
    made = world.create_network("a")
    roll_back(world)
    world.settle()
    assert world.service("web").virtual_addresses[0].network_id == made.id
    assert world.service("web").update_status.state is UpdateState.ROLLBACK_COMPLETED


def connecting(world: World, network: str = "b", **more: Any) -> Plan:
    return connect(world.snapshot, world.network(network), world.running("web")[0], **more)


def test_a_container_that_was_connected_by_hand_keeps_the_network_until_it_is_disconnected():
    world = a_world()
    world.apply(connecting(world, address="10.232.16.9").changes)
    assert [each.address for each in world.snapshot.all(Attachment)] == ["10.232.16.9"]
    with pytest.raises(AlreadyExists, match="on network b already"):
        connecting(world)
    with pytest.raises(FailedPrecondition, match=r"network disconnect b web\.1\."):
        remove(world, "b")
    (task,) = world.running("web")
    world.apply(disconnect(world.snapshot, world.network("b"), task).changes)
    for name, message in (("b", "is not connected"), ("a", "because its service is attached to it")):
        with pytest.raises(FailedPrecondition, match=message):
            disconnect(world.snapshot, world.network(name), task)
    remove(world, "b")


def test_an_attachment_goes_with_its_node():
    world = a_world()
    world.apply(connecting(world).changes)
    world.apply(remove_node(world.snapshot, world.running("web")[0].node_id, force=True, now=0).changes)
    world.settle()
    assert not world.snapshot.count("attachment")


@pytest.mark.parametrize(
    ("own", "network", "address", "message"),
    [
        ((), "a", "", "not manually attachable"),
        (("b",), "b", "", "on network b already"),
        (("host",), "b", "", "cannot be combined"),
        ((), "secret", "", "cannot encrypt"),
        ((), "b", "10.232.16.1", "already in use"),
        ((), "b", "10.232.16.2", "already in use"),
        ((), "b", "x", "without a prefix length"),
        *[
            ((), "b", address, "not a valid host")
            for address in ("10.232.0.9", "10.232.16.0", "10.232.31.255", "fd00::1")
        ],
    ],
)
def test_invalid_network_connections_are_refused(own: tuple[str, ...], network: str, address: str, message: str):
    world = a_world(networks=own)
    world.create_network("secret", attachable=True, options={"encrypted": ""})
    world.create(a_service_spec("other", networks=("b",)))
    world.settle()
    with pytest.raises(SwarmError, match=message):
        connecting(world, network, address=address)


def test_a_container_that_has_ended_is_not_connected():
    world = a_world()
    (task,) = world.running("web")
    ended = replace(task, status=replace(task.status, state=TaskState.FAILED))
    with pytest.raises(FailedPrecondition, match="is not running"):
        connect(world.snapshot, world.network("b"), ended)
