"""A persistent replica keeps its host name and its addresses, and no two tasks are reached at one address."""

from contextlib import contextmanager
from unittest.mock import patch

import pytest
from lib.worlds.volume_world import LOCAL, START_FIRST, VolumeWorld, exclusive, mounting
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import ROUTES
from pyswarm.common.rules.storage.persistence import replica_hostname
from pyswarm.common.specs.storage.single_node_labels import SINGLE_NODE_LABEL
from pyswarm.manager.core.allocator import virtual_ips
from pyswarm.manager.core.dispatcher.networks.network_table import NetworkTable
from pyswarm.manager.core.dispatcher.networks.views import full_network_update
from pyswarm.manager.core.operations.services import stop_or_start_service
from pyswarm.manager.core.orchestrator import reconcile
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.networks import NetworkReference, Subnet, virtual_address_key
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import EndpointSpec
from pyswarm.proto.model.states import Availability, Persistence, TaskState

FIXED = "172.29.5.10"


@pytest.fixture
def world():
    world = VolumeWorld()
    world.limit_history(0)
    world.create_network("net")
    reservation = {virtual_address_key("shop_db"): FIXED}
    world.create_network("fixed", subnets=(Subnet("172.29.5.0/24", aux_addresses=reservation),))
    world.after_round.append(check_one_user_of_each_address)
    return world


def check_one_user_of_each_address(world):
    placed = [task for task in world.snapshot.tasks() if TaskState.ASSIGNED <= task.state <= TaskState.RUNNING]
    addresses = [address for task in placed if task.node_id not in world.dead for address in task.addresses]
    assert len(addresses) == len(set(addresses))


def project(*mounts, networks=("net",), **options):
    """Return a service as `up` deploys it, with a copy of its volumes on each node."""
    spec = mounting(*mounts, name="shop_db", **options)
    template = replace(spec.task_template, networks=tuple(NetworkReference(network_name=name) for name in networks))
    labels = {STACK_LABEL: "shop", PROJECT_LABEL: "shop", SINGLE_NODE_LABEL: "false"}
    return replace(spec, labels=labels, task_template=template)


def identities(world):
    """Return the host name and addresses of each running task, as its node derives them."""
    tasks = sorted(world.running("shop_db"), key=lambda task: task.slot)
    return [(task.identity.hostname if task.identity else task.id[:12], task.addresses) for task in tasks]


def view(world, network="net"):
    return full_network_update(world.snapshot, world.network(network))


@contextmanager
def without_identities():
    """Decide as the releases did that stored none."""
    with (
        patch.object(reconcile, "apply_identities", lambda _snapshot, _service, plan: plan),
        patch.object(virtual_ips, "is_addressed_directly", return_value=False),
    ):
        yield


def set_stopped(world, is_stopped):
    world.apply(stop_or_start_service(world.snapshot, world.service("shop_db").id, is_stopped=is_stopped).changes)
    world.settle()


def crash(world):
    for task in world.running("shop_db"):
        world.fail(task)


def update(world):
    spec = world.service("shop_db").spec
    world.update(replace(spec, task_template=replace(spec.task_template, force_update=7)))


def stop_and_start(world):
    set_stopped(world, True)
    set_stopped(world, False)


def drain(world):
    node_id = world.running("shop_db")[0].node_id
    world.drain(node_id, timeout_seconds=300)
    world.settle()
    world.drain(node_id, Availability.ACTIVE)


def cut_power(world):
    for node_id in ("n1", "n2", "n3"):
        world.kill(node_id)
    world.run_for(60)
    for node_id in ("n1", "n2", "n3"):
        world.boot(node_id)


def scale_to_zero_and_back(world):
    replicas = len(world.running("shop_db"))
    world.scale("shop_db", 0)
    world.settle()
    world.scale("shop_db", replicas)


EVENTS = [crash, update, stop_and_start, drain, cut_power]


@pytest.mark.parametrize("event", [*EVENTS, scale_to_zero_and_back])
@pytest.mark.parametrize("mounts", [(), (LOCAL,)], ids=["movable", "with a volume"])
def test_each_replica_keeps_its_host_name_and_addresses(world, event, mounts):
    world.run(project(*mounts, replicas=2, networks=("fixed", "net")))
    before, task_ids = identities(world), {task.id for task in world.running("shop_db")}
    assert [hostname for hostname, _ in before] == ["shop-db-1", "shop-db-2"]

    event(world)
    world.settle()
    assert identities(world) == before
    assert {task.id for task in world.running("shop_db")} != task_ids


@pytest.mark.parametrize("event", EVENTS)
def test_a_running_replica_adopts_its_present_name_and_address_at_the_upgrade(world, event):
    with without_identities():
        world.run(project(LOCAL, networks=("fixed",)))
        before, (task,) = identities(world), world.running("shop_db")

    world.settle()
    assert [other.id for other in world.running("shop_db")] == [task.id]
    event(world)
    world.settle()
    assert identities(world) == before
    assert view(world, "fixed").services[0].virtual_address == FIXED


def test_a_stopped_replica_adopts_its_last_name_and_keeps_it_when_scaled_away(world):
    with without_identities():
        world.run(project(LOCAL))
        ((hostname, _),) = identities(world)
        set_stopped(world, True)

    set_stopped(world, False)
    scale_to_zero_and_back(world)
    world.settle()
    assert identities(world)[0][0] == hostname


def test_a_fixed_address_is_the_containers_own_and_its_name_leads_there_before_it_is_healthy(world):
    world.unwell.add("db:1")
    world.create(project(LOCAL, networks=("fixed",)))
    world.run_for(10)

    (endpoint,), (service,) = view(world, "fixed").endpoints, view(world, "fixed").services
    assert (endpoint.address, endpoint.is_serving, endpoint.aliases) == (FIXED, False, ("shop-db-1.",))
    assert service.replica_address == FIXED != service.virtual_address


def test_the_name_leads_to_the_virtual_ip_only_while_there_are_several_replicas(world):
    world.run(project(replicas=2))
    assert view(world).services[0].replica_address == ""
    world.scale("shop_db", 1)
    world.settle()
    assert (view(world).services[0].replica_address,) == identities(world)[0][1]


@pytest.mark.parametrize(
    ("spec", "has_identity"),
    [
        (project(update=START_FIRST), False),
        (project(exclusive(LOCAL), update=START_FIRST), True),
        (project(is_global=True), False),
        (replace(project(), persistence=Persistence.DISPOSABLE), False),
        (replace(project(), labels={}), False),
        (replace(project(), labels={}, persistence=Persistence.PERSISTENT), True),
    ],
)
def test_only_persistent_replicas_that_never_overlap_have_an_identity(world, spec, has_identity):
    world.run(spec)
    assert {task.identity is not None for task in world.running("shop_db")} == {has_identity}
    assert bool(view(world).services[0].replica_address) == has_identity


def test_a_service_that_becomes_stateless_releases_its_replicas_address(world):
    world.run(project())
    ((_, (address,)),) = identities(world)
    world.run(project(image="db:2", update=START_FIRST))
    assert (world.service("shop_db").identities, world.snapshot.holder_of(address)) == ((), "")


def test_a_network_that_the_service_has_left_gets_its_address_back(world):
    world.run(project(networks=("fixed", "net")))
    world.run(project(networks=("net",)))
    assert world.snapshot.holder_of(FIXED) == ""


def test_a_service_that_is_created_again_waits_for_its_predecessors_task(world):
    world.run(project(networks=("fixed",)))
    (old,) = world.running("shop_db")
    world.hung.add(old.id)
    world.remove("shop_db")
    world.create(project(networks=("fixed",)))
    world.run_for(10)
    (new,) = world.tasks("shop_db")
    assert f"waits for its address {FIXED}: a task of service shop_db" in new.status.err

    world.hung.clear()
    world.settle()
    assert identities(world) == [("shop-db-1", (FIXED,))]


def test_a_node_that_returns_with_the_old_task_does_not_take_the_route_back(world):
    world.run(project())
    world.after_round.clear()
    (old,) = world.running("shop_db")
    world.kill(old.node_id)
    world.run_for(30)
    (new,) = world.running("shop_db")
    assert new.addresses == old.addresses

    table = NetworkTable()
    list(table.fill(world.snapshot))
    (topic,) = table.topics.subscribed_by(new.node_id)

    def apply(changes, apply=world.apply):
        if changes:
            snapshot, events = table.snapshot.step(changes, version=table.snapshot.version + 1)
            table.follow(events, snapshot)
            assert topic.get(new.addresses[0]).task_id == new.id
        return apply(changes)

    world.apply = apply
    world.reconnect(old.node_id)
    assert [endpoint.container_id for endpoint in view(world).endpoints] == [new.id]
    world.settle()
    assert world.running("shop_db") == [new]


@pytest.mark.parametrize(
    ("service", "hostname"),
    [("My_shop_db", "my-shop-db-12"), ("a" * 63, f"{'a' * 51}-6824c5de-12")],
)
def test_the_host_name_is_valid_whatever_the_service_is_called(service, hostname):
    assert replica_hostname(service, 12) == hostname


def test_a_replica_with_a_route_gets_an_address_on_the_proxys_network_besides_its_own(world):
    for node in list(world.snapshot.nodes()):
        description = replace(node.description, features=(*node.description.features, ROUTES))
        world.apply([Update(replace(node, description=description))])
    world.run(replace(project(LOCAL), endpoint_spec=EndpointSpec(routes=(Route("db.test", "", 8000),))))
    ((hostname, (own, _)),) = identities(world)

    update(world)
    world.settle()
    ((new_hostname, (new_own, _)),) = identities(world)
    assert (new_hostname, new_own) == (hostname, own)
