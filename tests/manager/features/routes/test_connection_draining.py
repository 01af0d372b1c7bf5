"""A replaced task runs on for its WebSockets, within limits, and delays nothing."""

from collections.abc import Callable

import pytest
from lib.routes.route_api import proxy_node, routed
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.assignments import assignments_of, difference
from pyswarm.manager.core.operations.services import remove_service
from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.manager.core.orchestrator.updates.connection_draining import TASKS_PER_SLOT_MAX
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.model.objects import Move
from pyswarm.proto.model.routes import CONNECTION_DRAIN_SECONDS
from pyswarm.proto.model.spec import EndpointSpec, Mount, Placement, ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import MountType, TaskState, UpdateOrder, UpdateState
from pyswarm.proto.model.volumes import OperationKind, OperationPhase, OperationVolume, VolumeOperation

NAME = "shop_web"
WEB = replace(routed(NAME, "shop.test", replicas=1), update_config=UpdateConfig(order=UpdateOrder.START_FIRST))
STOP_FIRST = replace(WEB, update_config=UpdateConfig())


def with_template(spec: ServiceSpec = WEB, **fields: object) -> ServiceSpec:
    return replace(spec, task_template=replace(spec.task_template, **fields))


def with_container(**fields: object) -> ServiceSpec:
    return with_template(container_spec=replace(WEB.task_template.container_spec, **fields))


def updated_once(spec: ServiceSpec = WEB) -> World:
    world = World(nodes=0)
    world.has_websockets = True
    for number in (1, 2):
        world.join(proxy_node(number))
    world.create(spec)
    world.settle()
    update(world, spec)
    return world


def update(world: World, spec: ServiceSpec = WEB) -> None:
    world.update(with_template(spec, force_update=world.service(NAME).spec_version))
    run_for(world, 30)
    assert world.service(NAME).update_status.state is UpdateState.COMPLETED


def run_for(world: World, seconds: float) -> None:
    end = world.clock.now() + seconds
    while world.clock.now() < end and world.round(not_after=end) is not None:
        pass


def old_versions(world: World) -> list[int]:
    return sorted(t.spec_version for t in world.snapshot.tasks() if t.state is TaskState.RUNNING and not t.is_wanted)


def test_a_replaced_task_gets_an_hour() -> None:
    world = updated_once()
    run_for(world, CONNECTION_DRAIN_SECONDS - 60)
    assert old_versions(world) == [1]
    run_for(world, 60)
    assert old_versions(world) == []


def test_further_updates_and_restarts_do_not_wait_and_stop_the_oldest_task() -> None:
    world = updated_once()
    for _ in range(TASKS_PER_SLOT_MAX):
        update(world)
    world.fail(world.fresh(NAME)[0])
    run_for(world, 30)
    assert [task.state for task in world.tasks(NAME) if task.is_live] == [TaskState.RUNNING]
    assert old_versions(world) == [2, 3, 4]


def test_a_rebalanced_task_keeps_its_connections_too() -> None:
    world = updated_once()
    world.apply([Update(replace(world.fresh(NAME)[0], move=Move(since=world.clock.now(), why="rebalance")))])
    run_for(world, 30)
    assert old_versions(world) == [1, 2]


@pytest.mark.parametrize(
    "spec",
    [
        STOP_FIRST,
        replace(WEB, endpoint_spec=EndpointSpec()),
        with_container(drain_delay_seconds=5.0),
        with_container(mounts=(Mount(type=MountType.VOLUME, source="data", target="/data"),)),
    ],
    ids=["stop-first", "no route", "own drain delay", "volume"],
)
def test_other_tasks_stop_at_once(spec: ServiceSpec) -> None:
    assert old_versions(updated_once(spec)) == []


@pytest.mark.parametrize(
    "action",
    [
        lambda world: update(world, STOP_FIRST),
        lambda world: world.scale(NAME, 0),
        lambda world: world.scale(NAME, 3),
        lambda world: world.drain(next(task.node_id for task in world.tasks(NAME) if not task.is_wanted)),
        lambda world: world.apply(remove_service(world.snapshot, world.service(NAME).id).changes),
    ],
    ids=["stop-first update", "scaling down", "no capacity", "node drain", "removal"],
)
def test_a_task_that_is_in_the_way_is_stopped(action: Callable[[World], object]) -> None:
    world = updated_once(with_template(placement=Placement(max_replicas=1)))
    assert old_versions(world) == [1]
    action(world)
    run_for(world, 30)
    assert old_versions(world) == []


def test_a_move_of_its_read_only_volume_stops_a_waiting_task() -> None:
    world = updated_once(with_container(mounts=(Mount(MountType.VOLUME, "pages", "/pages", read_only=True),)))
    (task,) = (each for each in world.tasks(NAME) if each.is_draining_connections)
    move = VolumeOperation(
        world.new_id(),
        kind=OperationKind.MOVE,
        phase=OperationPhase.STOPPING,
        volumes=(OperationVolume(name="pages"),),
        source_node_id=task.node_id,
        destination_node_id=next(node.id for node in world.snapshot.nodes() if node.id != task.node_id),
    )
    world.apply([Create(move)])
    world.apply(reconcile(world.snapshot, world.service(NAME), now=world.clock.now(), new_id=world.new_id).changes)
    assert not any(each.is_draining_connections for each in world.tasks(NAME))


def test_the_next_update_takes_the_place_of_a_waiting_task_rather_than_of_the_serving_one() -> None:
    spec = with_template(placement=Placement(max_replicas=1))
    world, serving = updated_once(spec), []
    world.after_round.append(lambda world: serving.append(world.snapshot.running_of_service(world.service(NAME).id)))
    update(world, spec)
    assert all(serving)
    assert old_versions(world) == [2]


def test_an_update_without_any_free_place_still_completes() -> None:
    two_replicas = replace(WEB, mode=routed(NAME, replicas=2).mode)
    assert old_versions(updated_once(with_template(two_replicas, placement=Placement(max_replicas=1)))) == []


def test_the_end_of_draining_is_sent_to_the_agent() -> None:
    world = updated_once()
    (task,) = (each for each in world.tasks(NAME) if each.is_draining_connections)
    sent = assignments_of(world.snapshot, task.node_id)
    plan = reconcile(world.snapshot, world.service(NAME), now=task.drain_connections_until, new_id=world.new_id)
    world.apply(plan.changes)
    (changed,) = difference(sent, assignments_of(world.snapshot, task.node_id, sent=sent)).update
    assert (changed.task.id, changed.task.drain_connections_until) == (task.id, 0)
