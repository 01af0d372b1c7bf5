"""A task with volumes returns to the node that has them, and waits for it unless its service can do without them."""

from collections.abc import Callable

import pytest
from lib.managers.migration import with_locations
from lib.specs.builders import GIB, a_node, a_revision, a_service, a_service_spec, a_task
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.core.operations.nodes import remove_node
from pyswarm.manager.core.operations.services import remove_service
from pyswarm.manager.core.orchestrator.moves.rebalance import check_can_be_rebalanced, rebalance
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.conditions import NETWORK_UNAVAILABLE, NodeCondition
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.objects import Move, NodeStatus, Service, Task
from pyswarm.proto.model.spec import ContainerSpec, Mount, ServiceSpec, VolumeSpec
from pyswarm.proto.model.states import Availability, MountType, NodeState, TaskState, VolumePolicy

DATA = Mount(MountType.VOLUME, source="db-data", target="/data")


def with_data(*, mount: Mount = DATA, image: str = "db:1", replicas: int = 1, **of_spec: object) -> ServiceSpec:
    container = ContainerSpec(image, mounts=(mount,))
    return a_service_spec("db", container=container, replicas=replicas, **of_spec)  # type: ignore[arg-type]


def next_node(service: Service, last: Task, *others: Task) -> str:
    """Return where the next task of a slot goes when n1 is the fullest of three nodes."""
    crowd = a_service("web")
    crowding = [a_task(f"w{n}", service=crowd, slot=n, node="n1") for n in range(1, 9)]
    waiting = a_task("next", service=service, state=TaskState.PENDING, desired=TaskState.READY, created_at=9.0)
    nodes = [a_node(f"n{n}") for n in (1, 2, 3)]
    services = [service, a_revision(service), crowd, a_revision(crowd)]
    snapshot = with_locations(Snapshot.of(*nodes, *services, *crowding, last, *others, waiting, version=1))
    (change,) = schedule(snapshot, [waiting], now=10.0).changes
    assert isinstance(change, Update)
    assert isinstance(change.object, Task)
    return change.object.node_id


def test_an_update_finds_its_data_again_and_so_does_a_restart():
    world = World(nodes=5)
    world.create(with_data(replicas=3))
    world.create(a_service_spec("web", replicas=7))
    world.settle()
    homes = {task.slot: task.node_id for task in world.running("db")}
    world.update(with_data(image="db:2", replicas=3))
    world.settle()
    assert {task.slot: task.node_id for task in world.running("db")} == homes
    world.fail(world.running("db")[0])
    world.settle()
    assert {task.slot: task.node_id for task in world.running("db")} == homes


def can_do_without(spec: ServiceSpec) -> ServiceSpec:
    return replace(spec, volume_policy=VolumePolicy.EMPTY)


def waits(world: World) -> str:
    """Return why the only task that is to run does not."""
    (task,) = world.fresh("db")
    assert (task.state, task.node_id) == (TaskState.PENDING, "")
    return task.status.err


@pytest.mark.parametrize(
    ("leave", "come_back", "why"),
    [
        pytest.param(World.kill, World.boot, "is down", id="lost"),
        pytest.param(World.drain, lambda w, n: w.drain(n, Availability.ACTIVE), "is drained", id="drained"),
    ],
)
def test_a_task_waits_for_the_node_that_has_its_data(
    leave: Callable[[World, str], None], come_back: Callable[[World, str], None], why: str
):
    world = World(nodes=3)
    world.create(with_data())
    world.settle()
    (first,) = world.running("db")
    leave(world, first.node_id)
    world.settle()
    ways_out = {
        "is down": "`pyswarm why db` lists the ways to continue, safest first",
        "is drained": "to keep them, run `pyswarm volume move db-data --to NODE`",
    }
    assert waits(world) == f"waits for node {first.node_id}, which has its volumes and {why}; {ways_out[why]}"
    come_back(world, first.node_id)
    world.settle()
    assert [task.node_id for task in world.running("db")] == [first.node_id]


@pytest.mark.parametrize(
    "status",
    [NodeStatus(NodeState.UNKNOWN), NodeStatus(NodeState.READY, conditions=(NodeCondition(NETWORK_UNAVAILABLE),))],
    ids=["reconnecting", "condition"],
)
def test_no_move_is_suggested_while_the_node_may_recover_by_itself(status: NodeStatus):
    world = World(nodes=3)
    world.create(with_data())
    world.settle()
    (first,) = world.running("db")
    world.kill(first.node_id)
    world.settle()
    world.apply([Update(replace(world.snapshot.node(first.node_id), status=status))])
    world.settle()
    assert waits(world).endswith(f"; it starts once the node has recovered (see `pyswarm why {first.node_id}`)")


def test_other_tasks_do_not_take_the_capacity_of_one_that_returns_to_its_data():
    greedy, service = (
        a_service("a", reserve_memory_bytes=6 * GIB),
        a_service("db", spec=with_data(reserve_memory_bytes=6 * GIB)),
    )
    old = a_task("old", service=service, node="n1", state=TaskState.FAILED, desired=TaskState.SHUTDOWN)
    old = replace(old, status=replace(old.status, running_at=1.0))
    waiting = [a_task(f"next-{s.id}", service=s, state=TaskState.PENDING) for s in (greedy, service)]
    snapshot = Snapshot.of(
        a_node("n1"), greedy, a_revision(greedy), service, a_revision(service), old, *waiting, version=1
    )
    made = {change.object.id: change.object.node_id for change in schedule(snapshot, waiting, now=1.0).changes}  # type: ignore[union-attr]
    assert made == {"next-a": "", "next-db": "n1"}


def test_never_do_two_tasks_run_with_the_same_data():
    """A node that was cut off comes back with its containers."""

    def look(world: World) -> None:
        assert sum(task.state is TaskState.RUNNING for task in world.tasks("db")) <= 1

    world = World(nodes=3)
    world.create(with_data())
    world.settle()
    world.after_round.append(look)
    (first,) = world.running("db")
    world.kill(first.node_id)
    world.settle()
    world.clock.advance(600.0)
    world.reconnect(first.node_id)
    world.settle()
    (second,) = world.running("db")
    assert (second.node_id, second.id != first.id) == (first.node_id, True)


def test_constraints_do_not_separate_a_task_from_its_data():
    world = World(nodes=3)
    world.create(with_data())
    world.settle()
    (first,) = world.running("db")
    world.update(with_data(constraints=(f"node.id!={first.node_id}",)))
    world.run_for(60)
    assert "does not take it (scheduling constraints not satisfied)" in waits(world)
    assert world.running("db") == [first]
    world.update(can_do_without(with_data(constraints=(f"node.id!={first.node_id}",))))
    world.settle()
    assert [task.node_id != first.node_id for task in world.running("db")] == [True]


def test_a_service_that_is_removed_and_made_again_finds_its_data():
    world = World(nodes=5)
    world.create(with_data(replicas=2))
    world.settle()
    homes = {task.slot: task.node_id for task in world.running("db")}
    world.apply(remove_service(world.snapshot, world.service("db").id).changes)
    world.settle()
    assert not list(world.snapshot.tasks())
    assert world.snapshot.count("location") == 2
    for node_id in homes.values():
        world.create(a_service_spec(f"crowd-{node_id}", replicas=5, constraints=(f"node.id=={node_id}",)))
    world.create(with_data(replicas=2))
    world.settle()
    assert {task.slot: task.node_id for task in world.running("db")} == homes


def test_other_volumes_are_other_data():
    world = World(nodes=2)
    world.create(with_data())
    world.settle()
    (first,) = world.running("db")
    world.drain(first.node_id)
    world.update(with_data(mount=replace(DATA, source="new-data")))
    world.settle()
    assert [task.node_id != first.node_id for task in world.running("db")] == [True]


def test_a_new_volume_joins_the_former_one_which_a_rollback_then_finds():
    world = World(nodes=3)
    world.create(with_data())
    world.settle()
    (first,) = world.running("db")
    world.create(a_service_spec("web", replicas=2))
    world.update(with_data(mount=replace(DATA, source="new-data")))
    world.settle()
    copies = [(location.node_id, location.storage.name) for location in world.snapshot.all(DataLocation)]
    assert copies == [(first.node_id, "db-data"), (first.node_id, "new-data")]


def test_a_node_that_was_removed_is_named():
    world = World(nodes=2)
    world.create(with_data())
    world.settle()
    (first,) = world.running("db")
    world.kill(first.node_id)
    world.apply(remove_node(world.snapshot, first.node_id, force=True, now=world.clock.now()).changes)
    world.settle()
    assert waits(world).startswith(f"waits for node {first.node_id}, which has its volumes and was removed")


def test_a_task_that_may_start_empty_starts_elsewhere_and_stays_there():
    world = World(nodes=3)
    world.create(can_do_without(with_data()))
    world.settle()
    (first,) = world.running("db")
    world.drain(first.node_id)
    world.settle()
    (second,) = world.running("db")
    assert second.node_id != first.node_id
    world.kill(second.node_id)
    world.settle()
    (third,) = world.running("db")
    world.boot(second.node_id)
    world.update(can_do_without(with_data(image="db:2")))
    world.settle()
    assert [task.node_id for task in world.running("db")] == [third.node_id]


def test_the_stopping_predecessor_does_not_block_its_replacement():
    service = a_service("db", spec=with_data(reserve_memory_bytes=6 * GIB))
    stopping = a_task("old", service=service, node="n1", desired=TaskState.SHUTDOWN)
    assert next_node(service, stopping) == "n1"


def test_without_capacity_beside_others_it_starts_elsewhere_if_it_can_do_without():
    service = a_service("db", spec=can_do_without(with_data(reserve_memory_bytes=6 * GIB)))
    dead = replace(a_task("old", service=service, node="n1", state=TaskState.FAILED), desired_state=TaskState.SHUTDOWN)
    dead = replace(dead, status=replace(dead.status, running_at=1.0))
    assert next_node(service, dead) == "n1"
    greedy = a_service("greedy", reserve_memory_bytes=4 * GIB)
    assert next_node(service, dead, greedy, a_revision(greedy), a_task("g", service=greedy, node="n1")) != "n1"


def test_a_task_that_never_ran_has_left_nothing():
    service = a_service("db", spec=with_data())
    rejected = a_task("old", service=service, node="n1", state=TaskState.REJECTED, desired=TaskState.SHUTDOWN)
    assert next_node(service, rejected) != "n1"


def test_the_latest_task_is_chosen_regardless_of_the_clock():
    service = a_service("db", spec=with_data())
    first = a_task("first", service=service, node="n2", desired=TaskState.SHUTDOWN, created_at=5.0)
    second = a_task("second", service=service, node="n1", desired=TaskState.SHUTDOWN, created_at=3.0)
    assert next_node(service, first, replace(second, attempt=1)) == "n1"


def test_a_task_that_was_to_move_does_not_return():
    service = a_service("db", spec=can_do_without(with_data()))
    moving = replace(a_task("old", service=service, node="n1"), move=Move("the node has shrunk", 9.0))
    assert next_node(service, moving) != "n1"


@pytest.mark.parametrize(
    "mount",
    [
        Mount(MountType.VOLUME, target="/data"),
        Mount(MountType.BIND, source="/srv/shared", target="/data", read_only=True),
        replace(DATA, volume=VolumeSpec(options={"type": "nfs", "device": "nas:/data"})),
    ],
    ids=["a volume without a name", "a directory that is only read", "a volume on a server"],
)
def test_tasks_with_other_mounts_go_to_the_emptiest_node(mount: Mount):
    service = a_service("db", spec=with_data(mount=mount))
    assert next_node(service, a_task("old", service=service, node="n1", desired=TaskState.SHUTDOWN)) != "n1"


def test_tasks_are_not_moved_away_from_their_data_to_be_spread_evenly():
    world = World(nodes=1)
    world.create(with_data(replicas=4))
    world.settle()
    world.join(a_node("n2"))
    world.clock.advance(60.0)
    _, moves = rebalance(world.snapshot, world.snapshot.services(), now=world.clock.now())
    assert moves == ()
    with pytest.raises(FailedPrecondition, match="service db keeps data in volumes"):
        check_can_be_rebalanced(world.service("db"))
