"""A route stays with its previous service until the new one is ready, and that service stays reachable."""

import asyncio
from contextvars import Context

import pytest
from lib.managers.features import apply_stack, start_rollback, update_service
from lib.managers.strict_failures import StrictFailureLog
from lib.routes.password_hashes import BCRYPT
from lib.routes.route_api import NOW, PROXY, RouteApi, certificate_secret, proxy_node, routed
from lib.sim.elapse import elapse
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import FakeClock
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.explain.explanation import Explanation
from pyswarm.manager.core.leader.runner import run_loops
from pyswarm.manager.core.operations.network_removal import plan_cleanup
from pyswarm.manager.core.operations.services import remove_service
from pyswarm.manager.core.references.proxy_network import backend_address, with_requested_specs
from pyswarm.manager.core.tasks.managed_objects import PROXY_LABEL
from pyswarm.manager.features.routes.handover import proxy_files
from pyswarm.manager.features.routes.loop import route_loops
from pyswarm.manager.features.routes.proxy_plan import plan_proxy
from pyswarm.manager.features.routes.status import pending_routes, with_route_facts
from pyswarm.manager.features.routes.table import all_routes
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import HOST, PROXY_NETWORK_ID, NetworkReference
from pyswarm.proto.model.objects import Listeners, Secret, Task, TaskStatus
from pyswarm.proto.model.routes import HostCertificate, RouteOptions
from pyswarm.proto.model.spec import Placement, SecretSpec, ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import FailureAction, TaskState

BLUE, IDLE_BLUE = routed("shop_blue", "shop.test"), routed("shop_blue")
GREEN, IDLE_GREEN = routed("shop_green", "shop.test", replicas=3), routed("shop_green", replicas=3)
NEW_IMAGE = "registry.lab:5000/web:2"


@pytest.fixture
def world() -> World:
    world = World(nodes=0)
    world.join(proxy_node(1))
    world.apply([Create(PROXY)])
    deploy(world, BLUE, IDLE_GREEN)
    settle(world)
    return world


def deploy(world: World, *specs: ServiceSpec, stack: str = "shop") -> None:
    world.apply(apply_stack(world.snapshot, stack, specs, prune=False, new_id=world.new_id)[0].changes)
    update_proxy(world)


def update_proxy(world: World) -> None:
    plan = plan_proxy(world.snapshot, new_id=world.new_id, now=world.clock.now())
    for changes in (plan.preparation, plan.service, plan.cleanup):
        world.apply(changes)


def settle(world: World) -> None:
    for _ in range(2):
        world.settle()
        update_proxy(world)
    world.apply(plan_cleanup(world.snapshot)[0].changes)


def target(snapshot: Snapshot, key: str = "shop.test/", *, protocol: str = "https") -> str:
    """Return SERVICE:PORT from the proxy's map."""
    (data,) = (each.spec.data for each in snapshot.configs() if each.spec.labels[PROXY_LABEL] == f"{protocol}.map")
    fields = dict(map(str.split, data.decode().splitlines()))[key].split("/")
    address, _, port = fields[-1].partition(":")
    if not port:
        return fields[0]
    return next(f"{each.spec.name}:{port}" for each in snapshot.services() if backend_address(each) == address)


def test_a_route_moves_once_the_new_services_tasks_have_joined_and_moves_back_at_once(world: World) -> None:
    blue_tasks, green_tasks = world.running("shop_blue"), world.running("shop_green")
    deploy(world, IDLE_BLUE, GREEN)
    while any(task in green_tasks for task in world.running("shop_green")):
        assert target(world.snapshot) == "shop_blue:8000"
        world.round()
        update_proxy(world)
    settle(world)
    assert target(world.snapshot) == "shop_green:8000"
    deploy(world, BLUE, IDLE_GREEN)
    assert target(world.snapshot) == "shop_blue:8000"
    settle(world)
    assert world.running("shop_blue") == blue_tasks


def with_options(spec: ServiceSpec, options: RouteOptions) -> ServiceSpec:
    """Replace the options of the last route."""
    *routes, last = spec.endpoint_spec.routes
    return replace(spec, endpoint_spec=replace(spec.endpoint_spec, routes=(*routes, replace(last, options=options))))


def protected(spec: ServiceSpec) -> ServiceSpec:
    return with_options(spec, RouteOptions(allow=("10.0.0.0/8",)))


@pytest.mark.parametrize("owner", [IDLE_BLUE, BLUE])
def test_the_previous_service_keeps_its_protocol_and_paths(world: World, owner: ServiceSpec) -> None:
    green = routed("shop_green", "shop.test/api", replicas=3)
    if owner is IDLE_BLUE:
        deploy(world, routed("shop_blue", "shop.test/api"), IDLE_GREEN)
    deploy(world, owner, with_options(green, RouteOptions(backend="https", strip_prefix=True)))
    assert target(world.snapshot, "shop.test/api/") == "shop_blue:8000"
    assert b"shop.test/api/ services/" in proxy_files(world.snapshot)["https.map"]
    settle(world)
    assert b"shop.test/api/ services-" in proxy_files(world.snapshot)["https.map"]


def test_new_protection_applies_while_the_previous_service_still_serves(world: World) -> None:
    deploy(world, IDLE_BLUE, protected(GREEN))
    assert target(world.snapshot) == "shop_blue:8000"
    assert b"-protected/" in proxy_files(world.snapshot)["https.map"]


@pytest.mark.parametrize("path", ["", "/admin"])
def test_a_protected_service_does_not_stand_in_for_an_open_one(world: World, path: str) -> None:
    deploy(world, protected(routed("shop_blue", *dict.fromkeys(["shop.test", f"shop.test{path}"]))), IDLE_GREEN)
    deploy(world, IDLE_BLUE, GREEN)
    assert target(world.snapshot) == "shop_green:8000"


def test_a_protected_path_is_pending_until_it_is_in_the_files(world: World) -> None:
    def pending() -> list[str]:
        return [route.path for route in pending_routes(world.snapshot, [(r, None) for r in all_routes(world.snapshot)])]

    specs = [protected(routed("shop_blue", "shop.test", "shop.test/admin")), IDLE_GREEN]
    world.apply(apply_stack(world.snapshot, "shop", specs, prune=False, new_id=world.new_id)[0].changes)
    assert pending() == ["/admin"]
    update_proxy(world)
    assert not pending()


def test_a_broken_service_gets_its_route_only_when_the_previous_one_stops(world: World) -> None:
    world.missing.add(NEW_IMAGE)
    green = routed("shop_green", "shop.test", image=NEW_IMAGE)
    routes = (replace(green.endpoint_spec.routes[0], target_port=9000),)
    deploy(world, IDLE_BLUE, replace(green, endpoint_spec=replace(green.endpoint_spec, routes=routes)))
    for _ in range(20):
        world.round()
    update_proxy(world)
    assert target(world.snapshot) == "shop_blue:8000"
    explanation = Explanation("service", world.service("shop_green").id, "shop_green", "")
    assert "still go to service shop_blue" in str(with_route_facts(world.snapshot, explanation, now=NOW).facts)
    world.scale("shop_blue", 0)
    world.round()
    update_proxy(world)
    assert target(world.snapshot) == "shop_green:9000"


def test_a_route_does_not_move_to_a_service_that_does_not_serve_its_port(world: World) -> None:
    def listen(listeners: Listeners) -> None:
        tasks = world.running("shop_green")
        world.apply([Update(replace(task, status=replace(task.status, listeners=listeners))) for task in tasks])
        update_proxy(world)

    deploy(world, IDLE_BLUE, GREEN)
    world.settle()
    listen(Listeners(loopback_ports=(8000,)))
    assert target(world.snapshot) == "shop_blue:8000"
    listen(Listeners((8000,)))
    assert target(world.snapshot) == "shop_green:8000"


def test_an_automatic_rollback_does_not_remove_a_route_that_the_previous_service_still_serves(world: World) -> None:
    world.missing.add(NEW_IMAGE)
    green = routed("shop_green", "shop.test", image=NEW_IMAGE)
    deploy(world, IDLE_BLUE, replace(green, update_config=UpdateConfig(failure_action=FailureAction.ROLLBACK)))
    for _ in range(20):
        world.round()
    update_proxy(world)
    assert target(world.snapshot) == "shop_blue:8000"
    assert "stack rollback" in world.service("shop_green").update_status.message


def test_plain_http_is_redirected_only_after_the_proxies_have_got_the_certificate(world: World) -> None:
    deploy(world, routed("shop_blue", "shop.test", protocol="http"))
    deploy(world, routed("shop_blue", "shop.test", "new.test"))
    settle(world)
    assert target(world.snapshot, protocol="http") == "shop_blue:8000"
    assert target(world.snapshot, "new.test/", protocol="http") == "uncertified"
    secret = Secret("issued", spec=certificate_secret("shop_tls", "shop.test"))
    world.apply([Create(secret), Create(HostCertificate("shop.test", secret_id=secret.id))])
    for expected in ("shop_blue:8000", "redirect"):
        update_proxy(world)
        assert target(world.snapshot, protocol="http") == expected


def test_a_route_that_waits_for_its_certificate_is_protected_and_asks_for_no_new_password(world: World) -> None:
    deploy(world, routed("shop_blue", "shop.test", protocol="http"))
    deploy(world, protected(BLUE))
    assert target(world.snapshot, protocol="http") == "shop_blue:8000"
    assert b"-protected/" in proxy_files(world.snapshot)["http.map"]
    world.apply([Create(Secret("users", spec=SecretSpec("shop_users", data=f"ann:{BCRYPT}".encode())))])
    route = replace(BLUE.endpoint_spec.routes[0], options=RouteOptions(basic_auth="shop_users"))
    deploy(world, replace(BLUE, endpoint_spec=replace(BLUE.endpoint_spec, routes=(route,))))
    assert target(world.snapshot, protocol="http") == "uncertified"


def test_a_new_sub_path_stays_with_the_nearest_parent_until_its_service_is_ready(world: World) -> None:
    for name, address, parent in (("shop_api", "shop.test/api", "blue"), ("shop_v2", "shop.test/api/v2/a", "api")):
        deploy(world, routed(name, address))
        assert target(world.snapshot, f"{address}/") == f"shop_{parent}:8000"
        settle(world)
        assert target(world.snapshot, f"{address}/") == f"{name}:8000"


def test_requests_never_stay_with_another_stack(world: World) -> None:
    world.update(routed("shop_blue", "other.test"))
    deploy(world, routed("blog_web", "shop.test"), stack="blog")
    assert target(world.snapshot) == "blog_web:8000"


def test_a_service_without_routes_leaves_the_network_when_its_tasks_are_next_replaced(world: World) -> None:
    deploy(world, IDLE_BLUE, GREEN)
    blue = world.service("shop_blue")
    deploy(world, IDLE_BLUE, GREEN)
    assert world.service("shop_blue") == blue
    assert with_requested_specs(blue).spec == IDLE_BLUE
    world.scale("shop_blue", 4)
    assert backend_address(world.service("shop_blue"))
    world.update(routed("shop_blue", image=NEW_IMAGE))
    assert not backend_address(world.service("shop_blue"))
    assert not backend_address(start_rollback(world.snapshot, world.service("shop_blue"), now=NOW, why="").service)
    world.apply(update_service(world.snapshot, blue.id, 0, IDLE_BLUE, rollback=True).changes)
    assert not backend_address(world.service("shop_blue"))


@pytest.mark.parametrize(
    "fields", [{"networks": (NetworkReference(HOST, HOST),)}, {"placement": Placement(constraints=("node.id==a",))}]
)
def test_the_network_is_not_kept_where_it_could_keep_tasks_from_starting(world: World, fields: dict) -> None:
    deploy(world, replace(IDLE_BLUE, task_template=replace(IDLE_BLUE.task_template, **fields)), GREEN)
    assert not backend_address(world.service("shop_blue"))


def test_a_rollback_undoes_only_the_last_change_of_routes(world: World) -> None:
    for host in ("a.test", "b.test"):
        world.update(routed("shop_blue", host))
    assert with_requested_specs(world.service("shop_blue")).previous_spec == routed("shop_blue", "a.test")


def test_a_deploy_that_leaves_no_route_removes_the_network(world: World) -> None:
    deploy(world, IDLE_BLUE, GREEN)
    deploy(world, IDLE_BLUE, IDLE_GREEN)
    settle(world)
    assert not world.snapshot.count("network")


def test_the_last_route_removes_the_proxy_without_restarting_other_services(world: World) -> None:
    tasks = world.running("shop_blue")
    deploy(world, IDLE_BLUE, GREEN)
    world.apply(remove_service(world.snapshot, world.service("shop_green").id).changes)
    settle(world)
    assert list(world.snapshot.tasks()) == tasks
    assert world.network("pyswarm-proxy")


@on_a_virtual_clock
async def test_the_leader_notices_a_ready_task_and_the_networks_last_service() -> None:
    api = await RouteApi.start()

    async def run_task(name: str) -> None:
        task = Task(name, service_id=api.service(name).id, slot=1, node_id="p2", status=TaskStatus(TaskState.RUNNING))
        await api.writer.write((Create(task),))
        await elapse(10)

    async with asyncio.TaskGroup() as group:
        loops = group.create_task(
            run_loops(route_loops(api.store, api.writer, FakeClock(), SYSTEM_ENTROPY), StrictFailureLog()),
            context=Context(),
        )
        await api.deploy("shop", BLUE)
        await run_task("shop_blue")
        await api.deploy("shop", IDLE_BLUE, GREEN)
        await elapse(60)
        assert target(api.store.view) == "shop_blue:8000"
        await run_task("shop_green")
        assert target(api.store.view) == "shop_green:8000"
        for name, is_going in (("shop_green", False), ("shop_blue", True)):
            await api.remove(name)
            await elapse(10)
            assert api.store.view.get("network", PROXY_NETWORK_ID).is_going == is_going
        loops.cancel()


@on_a_virtual_clock
async def test_the_leader_adds_the_redirect_without_another_event() -> None:
    api = await RouteApi.start()
    await api.writer.write((Create(Secret("own", spec=certificate_secret("shop_tls", "shop.test"))),))
    async with asyncio.TaskGroup() as group:
        loops = group.create_task(
            run_loops(route_loops(api.store, api.writer, FakeClock(), SYSTEM_ENTROPY), StrictFailureLog()),
            context=Context(),
        )
        for fields, expected in (({"protocol": "http"}, "shop_blue:8000"), ({"certificate": "shop_tls"}, "redirect")):
            await api.deploy("shop", routed("shop_blue", "shop.test", **fields))
            await elapse(10)
            assert target(api.store.view, protocol="http") == expected
        loops.cancel()
