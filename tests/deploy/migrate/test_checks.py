"""Which groups a command acts on, and what `back` would discard."""

import pytest
from msgspec.structs import replace

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.deploy.migrate.plan.checks import (
    LEAVING_LABEL,
    changes_since_switch,
    check_all_nodes_named,
    check_not_finishing,
    missing_stacks,
    select_groups,
    services_in_group,
)
from pyswarm.deploy.migrate.plan.pausing import paused
from pyswarm.deploy.migrate.plan.records import (
    DockerService,
    Group,
    Host,
    Inventory,
    Plan,
    Stack,
    Swarm,
    Target,
    Volume,
)
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.objects import STACK_LABEL, Service
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import ContainerSpec, EndpointSpec, Mount, PortConfig, ServiceSpec, TaskSpec
from pyswarm.proto.model.states import MountType


def service(name: str, stack: str = "", **container) -> Service:
    template = TaskSpec(container_spec=ContainerSpec(**{"image": "db:15", **container}))
    return Service(name, spec=ServiceSpec(name, {STACK_LABEL: stack} if stack else {}, template))


SHOP = Group(
    members=("loose", "shop"),
    stacks=(
        Stack(name="shop", services=(service("shop_db", "shop").spec,)),
        Stack(name="", services=(service("loose").spec,)),
    ),
    volumes=(Volume(machine="m1", name="data", docker=JsonObject({})),),
)
PLAN = Plan(groups=(SHOP, Group(members=("wiki",))))


def test_a_name_selects_its_whole_group_and_no_name_selects_all():
    assert select_groups(PLAN, ["shop"]) == [SHOP]
    assert select_groups(PLAN, []) == list(PLAN.groups)
    with pytest.raises(NotFound, match=r"cannot move shpo: Docker has no stack.*\n.*loose, shop, wiki"):
        select_groups(PLAN, ["wiki", "shpo"])
    with pytest.raises(NotFound, match="After `pyswarm migrate finish`"):
        select_groups(Plan(groups=()), ["shop"])


def test_only_finish_continues_an_interrupted_finish():
    database, hosts = service("db"), (Host(name="m1"),)
    check_not_finishing(Inventory(hosts=hosts, target=Target(services=(database,))))
    copying = Inventory(hosts=hosts, target=Target(services=(Service("db", spec=paused(database.spec)),)))
    leaving = Inventory(hosts=hosts, swarm=Swarm(nodes=(JsonObject({"Spec": {"Labels": {LEAVING_LABEL: "true"}}}),)))
    for inventory in (copying, leaving):
        with pytest.raises(FailedPrecondition, match="finish` was interrupted"):
            check_not_finishing(inventory)


def test_finish_needs_every_node_of_the_swarm():
    hosts = tuple(Host(name=id, info=JsonObject({"Swarm": {"NodeID": id}})) for id in ("n1", "n2"))
    swarm = Swarm(nodes=tuple(JsonObject({"ID": id}) for id in ("n1", "n2")))
    check_all_nodes_named(Inventory(hosts=hosts, swarm=swarm))
    with pytest.raises(FailedPrecondition, match="docker node rm n2"):
        check_all_nodes_named(Inventory(hosts=hosts[:1], swarm=swarm))


def test_services_that_were_added_to_a_stack_or_a_volume_belong_to_the_group():
    backup = service("backup", mounts=(Mount(MountType.VOLUME, "data", "/data"),))
    ours = [service("loose"), service("shop_new", "shop"), backup]
    assert services_in_group(SHOP, [*ours, service("other"), service("wiki_db", "wiki")]) == ours


def test_changes_are_named_without_their_values_and_a_digest_is_no_change():
    services = [
        service("shop_db", "shop", image="db:16", env=("PASSWORD=x",)),
        service("loose", image="db:15@sha256:0"),
    ]
    assert list(changes_since_switch(SHOP, services)) == ["shop_db (image, environment)"]


def test_back_would_discard_added_ports_and_routes():
    endpoint = EndpointSpec(ports=(PortConfig(target_port=80),), routes=(Route("shop.test", target_port=80),))
    loose = service("loose")
    published = replace(loose, spec=replace(loose.spec, endpoint_spec=endpoint))
    assert list(changes_since_switch(SHOP, [published])) == ["loose (ports, routes)"]


def test_a_service_that_the_plan_could_not_translate_is_still_found():
    group = Group(members=("shop",), docker_services=(DockerService(id="s1", spec=JsonObject({"Name": "shop_db"})),))
    services = [service("shop_db", "shop")]
    assert services_in_group(group, services) == services
    assert list(changes_since_switch(group, services)) == []


def test_only_whole_stacks_and_services_without_a_stack_are_deployed_again():
    a, b = service("a"), service("b")
    stack, loose = (Group(members=(), stacks=(Stack(name=name, services=(a.spec, b.spec)),)) for name in ("shop", ""))
    assert missing_stacks(stack, []) == list(stack.stacks)
    assert missing_stacks(stack, [a]) == []
    assert missing_stacks(loose, [a]) == [Stack(name="", services=(b.spec,))]
