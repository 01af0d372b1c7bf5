"""The proxy's files list the tasks of services with sticky routes, and of no others."""

import asyncio
import re
from contextvars import Context

import pytest
from lib.managers.features import apply_stack
from lib.managers.strict_failures import StrictFailureLog
from lib.routes.route_api import PROXY, RouteApi, proxy_node, routed
from lib.sim.elapse import elapse
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import FakeClock
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.explain.explanation import Explanation
from pyswarm.manager.core.leader.runner import run_loops
from pyswarm.manager.features.routes import task_pools
from pyswarm.manager.features.routes.handover import proxy_files
from pyswarm.manager.features.routes.haproxy.config import render
from pyswarm.manager.features.routes.haproxy.maps import Backend, PooledTask, TaskPool
from pyswarm.manager.features.routes.haproxy.sticky import POOL_RULE_BYTES, TASK_BYTES
from pyswarm.manager.features.routes.loop import route_loops
from pyswarm.manager.features.routes.proxy_plan import plan_proxy
from pyswarm.manager.features.routes.status import with_route_facts
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Task, TaskStatus
from pyswarm.proto.model.routes import RouteOptions
from pyswarm.proto.model.spec import EndpointSpec, ServiceSpec
from pyswarm.proto.model.states import TaskState


def sticky(name: str, *addresses: str, replicas: int = 2) -> ServiceSpec:
    spec = routed(name, *addresses, protocol="http", replicas=replicas)
    routes = tuple(replace(route, options=RouteOptions(sticky=True)) for route in spec.endpoint_spec.routes)
    return replace(spec, endpoint_spec=EndpointSpec(routes=routes))


@pytest.fixture
def world() -> World:
    world = World(nodes=0)
    world.join(proxy_node(1))
    world.join(proxy_node(2))
    world.apply([Create(PROXY)])
    specs = (
        sticky("shop_web", "a.test", "b.test"),
        sticky("shop_chat", "chat.test", replicas=1),
        routed("shop_api", "c.test"),
    )
    world.apply(apply_stack(world.snapshot, "shop", specs, prune=False, new_id=world.new_id)[0].changes)
    world.settle()
    return world


def update_proxy(world: World) -> bool:
    plan = plan_proxy(world.snapshot, new_id=world.new_id, now=world.clock.now())
    for changes in (plan.preparation, plan.service, plan.cleanup):
        world.apply(changes)
    return bool(plan.service)


def weights(snapshot: Snapshot) -> dict[str, str]:
    return dict(re.findall(r"server \S+ (\S+):8000 .* weight (\d+)", proxy_files(snapshot)["haproxy.cfg"].decode()))


def serving(world: World, *names: str) -> dict[str, str]:
    return {task.addresses[-1]: "10" for name in names for task in world.running(name) if task.is_wanted}


def test_only_the_tasks_of_a_sticky_service_change_the_files(world: World) -> None:
    update_proxy(world)
    for name, replicas, is_reloaded in (("shop_api", 3, False), ("shop_web", 3, True), ("shop_web", 1, True)):
        world.scale(name, replicas)
        world.settle()
        assert update_proxy(world) == is_reloaded
        assert weights(world.snapshot) == serving(world, "shop_web", "shop_chat")


def test_the_largest_pool_is_left_out_if_the_files_would_be_too_large(world: World, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(task_pools, "POOL_BYTES_MAX", 30 * TASK_BYTES)
    world.scale("shop_web", 30)
    world.settle()
    update_proxy(world)
    assert weights(world.snapshot) == serving(world, "shop_chat")
    for name, count in (("shop_web", 1), ("shop_chat", 0)):
        explanation = with_route_facts(
            world.snapshot, Explanation("service", world.service(name).id, name, ""), now=0.0
        )
        assert sum("without a sticky cookie" in fact for fact in explanation.facts) == count


async def test_the_list_of_routes_warns_of_a_pool_that_is_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    api = await RouteApi.start()
    await api.create(sticky("shop_web", "a.test", "b.test"))
    assert not (await api.list_routes()).warnings
    monkeypatch.setattr(task_pools, "POOL_BYTES_MAX", 0)
    (warning,) = (await api.list_routes()).warnings
    assert warning.startswith("service shop_web is balanced without a sticky cookie")


def test_each_section_that_lists_a_service_counts(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    def size() -> int:
        update_proxy(world)
        return len(proxy_files(world.snapshot)["haproxy.cfg"])

    spec = sticky("shop_web", *(f"a.test{'/a' * depth}" for depth in range(1, 9)), replicas=10)
    options = RouteOptions(sticky=True, strip_prefix=True)
    routes = tuple(replace(route, options=options) for route in spec.endpoint_spec.routes)
    world.update(replace(world.service("shop_web").spec, endpoint_spec=EndpointSpec(routes=routes)))
    world.scale("shop_web", 10)
    world.settle()
    monkeypatch.setattr(task_pools, "POOL_BYTES_MAX", 0)
    without_pools = size()
    monkeypatch.setattr(task_pools, "POOL_BYTES_MAX", 7000)
    assert 0 < size() - without_pools <= 7000


@pytest.mark.long
def test_a_task_in_a_crash_loop_causes_no_reloads_until_it_is_stable(world: World) -> None:
    def crash() -> int:
        world.fail(*world.running("shop_chat"))
        reloads = update_proxy(world)
        world.settle()
        return reloads + update_proxy(world)

    update_proxy(world)
    assert [crash() for _ in range(6)] == [2, 1, 0, 0, 0, 0]
    delay = task_pools.seconds_until_stable(world.snapshot, now=world.clock.now())
    assert delay is not None
    world.clock.advance(delay + 0.001)
    assert update_proxy(world)
    assert weights(world.snapshot) == serving(world, "shop_web", "shop_chat")
    assert task_pools.seconds_until_stable(world.snapshot, now=world.clock.now()) is None


def test_a_pool_and_a_task_add_no_more_than_their_bounds() -> None:
    def size(pool: TaskPool | None) -> int:
        (route,) = sticky("shop_web", "a.test").endpoint_spec.routes
        return len(render([Backend(route, "10.0.0.1", pool)], {}, "")["haproxy.cfg"])

    empty, task = size(TaskPool("id", 65535, ())), PooledTask("x" * 25, "255.255.255.255", is_serving=True)
    assert empty - size(None) <= POOL_RULE_BYTES
    assert size(TaskPool("id", 65535, (task,))) - empty <= TASK_BYTES


@on_a_virtual_clock
async def test_the_loop_lists_a_starting_task_without_weight() -> None:
    api = await RouteApi.start()
    await api.create(sticky("shop_web", "a.test"))
    async with asyncio.TaskGroup() as group:
        loops = group.create_task(
            run_loops(route_loops(api.store, api.writer, FakeClock(), SYSTEM_ENTROPY), StrictFailureLog()),
            context=Context(),
        )
        await elapse(10)
        service = api.service("shop_web")
        task = Task(
            "task",
            service_id=service.id,
            spec_version=service.spec_version,
            slot=1,
            node_id=proxy_node(2).id,
            desired_state=TaskState.RUNNING,
            status=TaskStatus(state=TaskState.STARTING),
            addresses=("10.255.0.77",),
        )
        await api.writer.write((Create(task),))
        await elapse(1)
        assert weights(api.store.view) == {"10.255.0.77": "0"}
        loops.cancel()
