"""The proxy's planner, together with the real orchestrator and scheduler."""

from collections.abc import Callable

import msgspec
import pytest
from lib.managers.access_api import in_stack
from lib.managers.features import start_rollback, update_service
from lib.routes.route_api import NOW, PROXY, certificate_secret, proxy_node, routed
from lib.specs.builders import a_node
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.core.operations.network_removal import plan_cleanup
from pyswarm.manager.core.operations.services import remove_service
from pyswarm.manager.core.references.proxy_network import backend_address
from pyswarm.manager.features.routes.haproxy.maps import Backend
from pyswarm.manager.features.routes.proxy_plan import ProxyPlan, _with_certificate_state, plan_proxy
from pyswarm.manager.features.routes.settings import update_proxy
from pyswarm.manager.features.routes.status import proxy_problem
from pyswarm.manager.store.batch import ENTRY_BYTES_MAX
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.errors import AlreadyExists
from pyswarm.proto.model.objects import Secret
from pyswarm.proto.model.routes import PROXY_NAME, HostCertificate, ProxySpec, Route
from pyswarm.proto.model.spec import SecretSpec
from pyswarm.proto.model.states import Availability, NodeState, TaskState


def routed_world(nodes: int) -> World:
    world = World(nodes=0)
    for node in (a_node("without-overlay"), *map(proxy_node, range(1, nodes + 1))):
        world.join(node)
    world.apply([Create(PROXY)])
    world.create(routed("shop_web", "shop.test"))
    settle(world)
    return world


def settle(world: World) -> None:
    plan = plan_proxy(world.snapshot, new_id=world.new_id, now=world.clock.now())
    for changes in (plan.preparation, plan.service, plan.cleanup):
        world.apply(changes)
    world.settle()
    world.apply(plan_cleanup(world.snapshot)[0].changes)
    assert plan_proxy(world.snapshot, new_id=world.new_id, now=world.clock.now()) == ProxyPlan()


def proxy_nodes(world: World) -> list[str]:
    return sorted(task.node_id for task in world.tasks(PROXY_NAME) if task.is_live)


def record_serving(world: World) -> list[int]:
    counts: list[int] = []
    world.after_round.append(lambda *_: counts.append(world.snapshot.running_of_service(world.service(PROXY_NAME).id)))
    return counts


def issue(world: World, host: str) -> None:
    id = world.new_id().zfill(25)
    secret = Secret(id, spec=SecretSpec(name=f"{PROXY_NAME}-cert-{id}"))
    world.apply([Create(secret), Create(HostCertificate(host, secret_id=id))])


@pytest.mark.parametrize(
    ("host", "lacks_certificate"), [("", False), ("shop.test", False), ("a.blog.test", False), ("blog.test", True)]
)
def test_a_route_lacks_a_certificate_if_none_covers_its_host(host: str, lacks_certificate: bool) -> None:
    backend = Backend(Route(host, "", 8000, "https"), "10.0.0.2")
    assert _with_certificate_state(backend, {"shop.test", "*.blog.test"}).lacks_certificate == lacks_certificate


def test_the_replicas_follow_the_nodes() -> None:
    world = routed_world(3)
    assert proxy_nodes(world) == ["p1", "p2", "p3"]
    world.kill("p1")
    world.drain("p2", Availability.PAUSE)
    settle(world)
    assert proxy_nodes(world) == ["p2", "p3"]
    world.boot("p1")
    world.drain("p3")
    settle(world)
    assert proxy_nodes(world) == ["p1", "p2"]


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 2, 3, 5])
def test_a_new_image_never_lowers_capacity_and_ends_on_different_nodes(nodes: int) -> None:
    world, replicas = routed_world(nodes), min(nodes, 3)
    serving = record_serving(world)
    world.apply(update_proxy(world.snapshot, ProxySpec(image="registry.lab:5000/haproxy:2"), ["image"]).changes)
    settle(world)
    assert min(serving) == len(set(proxy_nodes(world))) == len(world.fresh(PROXY_NAME)) == replicas


def test_new_constraints_move_the_proxy_without_a_gap() -> None:
    world = routed_world(4)
    (free,) = {"p1", "p2", "p3", "p4"} - set(proxy_nodes(world))
    serving = record_serving(world)
    world.apply(update_proxy(world.snapshot, ProxySpec(constraints=(f"node.id=={free}",)), ["constraints"]).changes)
    settle(world)
    assert (proxy_nodes(world), min(serving)) == ([free], 1)


@pytest.mark.long
@pytest.mark.parametrize("node_id", ["p1", "p2", "p3"])
@pytest.mark.parametrize("take_away", [World.kill, World.drain])
def test_losing_a_node_leaves_the_other_replicas_alone(take_away: Callable[[World, str], None], node_id: str) -> None:
    world = routed_world(3)
    others = [task for task in world.running(PROXY_NAME) if task.node_id != node_id]
    world.clock.advance(1)
    take_away(world, node_id)
    world.settle()  # the orchestrator replaces the task before the proxy is scaled down
    settle(world)
    assert world.running(PROXY_NAME) == others


@pytest.mark.parametrize("node_id", ["p1", "p2"])
def test_a_removed_replica_leaves_no_history_that_would_count_as_an_empty_slot(node_id: str) -> None:
    world = routed_world(2)
    for _ in range(2):
        for task in world.running(PROXY_NAME):
            world.fail(task)
        world.run_for(10)
    world.set_state(node_id, NodeState.DOWN)

    plan = plan_proxy(world.snapshot, new_id=world.new_id, now=world.clock.now())
    world.apply(plan.preparation)
    world.apply(plan.service)

    kept_slots = {task.slot for task in world.tasks(PROXY_NAME) if task.desired_state < TaskState.REMOVE}
    assert len(kept_slots) == 1


def test_a_broken_image_stays_reported_while_the_old_tasks_get_new_routes() -> None:
    world, image = routed_world(2), "registry.lab:5000/broken:1"
    running = world.running(PROXY_NAME)
    world.broken.add(image)
    world.apply(update_proxy(world.snapshot, ProxySpec(image=image), ["image"]).changes)
    settle(world)
    tasks = world.tasks(PROXY_NAME)
    world.update(routed("shop_web", "new.test"))
    settle(world)
    assert world.tasks(PROXY_NAME) == tasks
    assert "update is paused" in proxy_problem(world.snapshot, now=world.clock.now()).message
    world.apply(update_proxy(world.snapshot, PROXY.spec, ["image"]).changes)
    settle(world)
    assert (world.running(PROXY_NAME), proxy_problem(world.snapshot, now=world.clock.now())) == (running, None)


def test_rolling_back_a_restart_leaves_no_gap() -> None:
    world = routed_world(1)
    proxy, serving = world.service(PROXY_NAME), record_serving(world)
    world.update(replace(proxy.spec, task_template=replace(proxy.spec.task_template, force_update=1)))
    settle(world)
    world.apply(update_service(world.snapshot, proxy.id, 0, proxy.spec, rollback=True).changes)
    settle(world)
    assert min(serving) == 1


def test_routes_and_certificates_change_in_place_and_leave_no_garbage() -> None:
    world = routed_world(2)
    tasks, configs = world.running(PROXY_NAME), world.snapshot.count("config")
    for host in ("a.test", "b.test", "c.test"):
        world.update(routed("shop_web", host))
        issue(world, host)
        settle(world)
    assert world.running(PROXY_NAME) == tasks
    assert len(world.service(PROXY_NAME).spec.task_template.container_spec.secrets) == 2
    assert world.snapshot.count("config") == configs
    assert len(world.snapshot.revisions_of_service(tasks[0].service_id)) == 2


def test_a_users_certificate_serves_until_its_automatic_successor_is_issued() -> None:
    world = routed_world(1)
    world.apply([Create(Secret("own", spec=certificate_secret("shop_tls", "shop.test")))])

    def mounted_ids() -> set[str]:
        settle(world)
        return {each.secret_id for each in world.service(PROXY_NAME).spec.task_template.container_spec.secrets}

    placeholder = mounted_ids()
    world.update(routed("shop_web", "shop.test", certificate="shop_tls"))
    (copy_id,) = mounted_ids() - placeholder
    world.update(routed("shop_web", "shop.test"))
    assert copy_id in mounted_ids()
    issue(world, "shop.test")
    assert mounted_ids() - placeholder == {world.snapshot.find(HostCertificate, "shop.test").secret_id}
    assert world.snapshot.secret(copy_id) is None


def test_an_update_of_a_routed_service_does_not_reload_the_proxy() -> None:
    world = routed_world(1)
    world.update(routed("shop_web", "shop.test", image="registry.lab:5000/web:2", replicas=3))
    assert plan_proxy(world.snapshot, new_id=world.new_id, now=world.clock.now()) == ProxyPlan()


def test_everything_goes_with_the_last_route() -> None:
    world = routed_world(2)
    world.apply(remove_service(world.snapshot, world.service("shop_web").id).changes)
    settle(world)
    assert not any(map(world.snapshot.count, ("service", "task", "revision", "network", "secret", "config")))


def test_an_automatic_rollback_restores_a_route_unless_its_host_is_taken() -> None:
    world = routed_world(1)
    world.update(in_stack("shop_web"))
    settle(world)
    step = start_rollback(world.snapshot, world.service("shop_web"), now=NOW, why="it failed")
    assert backend_address(step.service)
    assert world.snapshot.with_changes((Update(step.service), *step.extra), version=10**6).count("network") == 1
    world.create(routed("blog_web", "shop.test"))
    with pytest.raises(AlreadyExists):
        start_rollback(world.snapshot, world.service("shop_web"), now=NOW, why="it failed")


def test_a_proxy_without_a_node_says_why() -> None:
    assert "no task of the proxy is running: no suitable node" in proxy_problem(routed_world(0).snapshot, now=0).message
    assert not proxy_problem(routed_world(1).snapshot, now=0)


@pytest.mark.long
def test_an_update_for_a_thousand_hosts_fits_one_entry() -> None:
    world, hosts = routed_world(1), [f"h{n}.test" for n in range(1000)]
    world.update(routed("shop_web", *hosts))
    for host in hosts:
        issue(world, host)
    assert (
        len(msgspec.msgpack.encode(plan_proxy(world.snapshot, new_id=world.new_id, now=world.clock.now()).service))
        < ENTRY_BYTES_MAX / 2
    )
