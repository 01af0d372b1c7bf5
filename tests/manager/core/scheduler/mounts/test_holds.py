"""Tasks stop while their volumes are moved or restored, and then run where the data is."""

from collections.abc import Callable

import pytest
from lib.worlds.volume_world import LOCAL, OperationWorld, mounting, read_only
from msgspec.structs import replace

from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.core.dispatcher.assignments import service_volumes_on
from pyswarm.manager.core.operations.dead_nodes import remove_if_dead
from pyswarm.manager.core.operations.nodes import remove_node
from pyswarm.manager.features.volumes import sets
from pyswarm.manager.store.changes import Update
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.spec import Mount, ReplicatedJob, RestartPolicy, ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import MountType, RestartCondition, TaskState, UpdateState, VolumePolicy
from pyswarm.proto.model.volumes import (
    CopyState,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    VolumeCopy,
)

LOG = Mount(MountType.VOLUME, "wal", "/wal")
NEVER = RestartPolicy(condition=RestartCondition.NONE)


def running(*specs: ServiceSpec) -> OperationWorld:
    world = OperationWorld()
    world.run(*(specs or (mounting(LOCAL),)))
    assert world.nodes_of("db")[0] == "n1"
    return world


@pytest.mark.long
@pytest.mark.parametrize(
    "spec",
    [
        mounting(LOCAL),
        mounting(LOCAL, restart=NEVER),
        replace(mounting(LOCAL), volume_policy=VolumePolicy.EMPTY),
        mounting(read_only(LOCAL)),
    ],
    ids=["default", "never-restarted", "policy-empty", "reader"],
)
@pytest.mark.parametrize(("outcome", "node"), [(OperationPhase.SUCCEEDED, "n3"), (OperationPhase.FAILED, "n1")])
def test_a_task_stops_for_a_move_and_then_runs_with_its_data(spec: ServiceSpec, outcome: OperationPhase, node: str):
    world = running(spec)
    world.dirty.services.clear()
    world.begin("n1", "n3")
    assert world.dirty.services == {world.service("db").id}
    assert sets.tasks_using(world.snapshot, ["pg"], "n1")
    world.settle()
    world.elect()
    world.settle()
    assert not sets.tasks_using(world.snapshot, ["pg"], "n1")
    assert world.wait_reason("db") == (
        f"waits for the operation on volume pg, which is being moved to node n3 (operation {world.operation_id})"
    )
    (remedy,) = explain_service(world.snapshot, world.service("db"), ()).remedies
    assert "`pyswarm volume cancel pg`" in remedy
    world.finish(outcome)
    assert world.nodes_of("db") == [node]
    assert sets.nodes_with_volume(world.snapshot, "pg") == {node: node}


def test_a_move_uses_up_no_restart_attempt():
    world = running(mounting(LOCAL, restart=RestartPolicy(max_attempts=1)))
    world.move("n1", "n2")
    world.fail(world.running("db")[0])
    world.settle()
    assert world.nodes_of("db") == ["n2"]


def test_an_update_outlasts_a_move_that_takes_longer_than_its_progress_deadline():
    config = UpdateConfig(progress_deadline_seconds=10)
    world = running(mounting(LOCAL, update=config))
    world.begin("n1", "n2")
    world.run(mounting(LOCAL, image="db:2", update=config))
    world.clock.advance(600)
    world.settle()
    assert not world.running("db")
    world.finish()
    assert world.nodes_of("db") == ["n2"]
    assert world.service("db").update_status.state is not UpdateState.PAUSED


def test_jobs_and_readers_wait_and_follow():
    world = running()
    world.create(mounting(LOCAL, name="vacuum", job=ReplicatedJob(1, 1), restart=NEVER))
    while not world.running("vacuum"):
        world.round()
    world.begin("n1", "n2")
    world.run(mounting(LOCAL, name="dump", job=ReplicatedJob(1, 1)), mounting(read_only(LOCAL), name="reader"))
    assert all("operation on volume pg" in world.wait_reason(name) for name in ("vacuum", "dump", "reader"))
    world.finish()
    assert world.completed_on("vacuum") == world.completed_on("dump") == world.nodes_of("reader") == ["n2"]


def test_replicas_on_other_nodes_keep_running_and_new_ones_wait():
    world = running(mounting(LOCAL, replicas=2))
    world.begin("n1", "n3")
    world.scale("db", 3)
    world.settle()
    assert world.nodes_of("db") == ["n2"]
    world.finish()
    assert {task.slot: task.node_id for task in world.running("db")} == {1: "n3", 2: "n2", 3: "n1"}
    # What slot 3 has on the former node is its own, also when the moved volume is replaced again.
    world.move("n3", "n3", kind=OperationKind.RESTORE)
    world.run(mounting(LOCAL, replicas=3, image="db:2"))
    assert {task.slot: task.node_id for task in world.running("db")} == {1: "n3", 2: "n2", 3: "n1"}


def test_a_restore_in_place_stops_a_global_service_on_that_node_only():
    world = running(mounting(LOCAL, is_global=True, restart=NEVER))
    world.begin("n2", "n2", kind=OperationKind.RESTORE)
    world.settle()
    assert world.nodes_of("db") == ["n1", "n3"]
    assert "is being restored on node n2" in world.wait_reason("db")
    world.finish()
    assert world.nodes_of("db") == ["n1", "n2", "n3"]


@pytest.mark.long
@pytest.mark.parametrize("last", ["n1", "n3"])
@pytest.mark.parametrize(
    "stop",
    [lambda world: None, lambda world: world.remove("db"), lambda world: world.scale("db", 0)],
    ids=["running", "removed", "scaled-to-zero"],
)
def test_a_slot_follows_its_volume_through_two_moves(stop: Callable[[OperationWorld], None], last: str):
    world = running(mounting(LOCAL, LOG))
    world.begin("n1", "n2", "pg", "wal")
    stop(world)
    world.settle()
    world.finish()
    assert sets.volume_set(world.snapshot, "pg", "n2") == ("pg", "wal")
    world.move("n2", last, "pg", "wal")
    if world.snapshot.service_by_name("db"):
        assert list(service_volumes_on(world.snapshot, last)) == [("pg", "db"), ("wal", "db")]
    world.remove_node("n2")
    world.run(mounting(LOCAL, LOG))
    assert world.nodes_of("db") == [last]


def test_a_volume_leaves_a_drained_node():
    world = running()
    world.drain("n1")
    world.settle()
    assert "run `pyswarm volume move pg --to NODE`" in world.wait_reason("db")
    assert sets.refusal_of_destination(world.snapshot, ["pg"], "n1", "n2") == ""
    world.move("n1", "n2")
    assert world.nodes_of("db") == ["n2"]


def test_a_slot_waits_until_all_its_volumes_are_restored_from_a_removed_node():
    world = running(mounting(LOCAL, LOG))
    world.kill("n1")
    world.remove_node("n1")
    world.move("n1", "n3", "pg", kind=OperationKind.RESTORE)
    assert world.wait_reason("db").startswith("no node has all of its volumes (pg on n3, wal on n1)")
    assert "Volume wal has no backup" in " ".join(explain_service(world.snapshot, world.service("db"), ()).remedies)
    assert sets.choose_destination(world.snapshot, ["wal"], "n1") == "n3"
    world.move("n1", "n3", "wal", kind=OperationKind.RESTORE)
    assert world.nodes_of("db") == ["n3"]


def test_no_new_task_starts_on_a_node_that_still_has_the_outdated_copy():
    world = running()
    world.move("n1", "n2")
    (record,) = world.snapshot.all(ManagedVolume)
    world.apply([Update(replace(record, copies=(VolumeCopy("c1", "n1", state=CopyState.RETIRING),)))])
    world.scale("db", 2)
    world.settle()
    assert "is being taken out of use on node n1" in world.wait_reason("db")
    (record,) = world.snapshot.all(ManagedVolume)
    world.apply([Update(replace(record, copies=()))])
    world.settle()
    assert len(world.running("db")) == 2


@pytest.mark.parametrize(("source", "replicas"), [("old-1", 1), ("old-{{.Task.Slot}}", 2)])
def test_a_service_finds_a_volume_that_was_restored_under_a_new_name(source: str, replicas: int):
    world = running()
    world.begin("", "n3", "old-1", kind=OperationKind.RESTORE)
    world.run(mounting(replace(LOCAL, source=source), name="audit", replicas=replicas))
    assert "old-1" in world.wait_reason("audit")
    world.finish()
    assert [task.node_id for task in world.running("audit") if task.slot == 1] == ["n3"]


def test_a_set_is_connected_by_the_mounts_of_all_services():
    archive = Mount(MountType.VOLUME, "archive", "/archive")
    other = replace(LOCAL, source="other")
    world = running(mounting(LOCAL, LOG))
    world.run(mounting(read_only(LOG), archive, name="shipper"), mounting(other, name="other", on="n1"))
    assert sets.volume_set(world.snapshot, "pg", "n1") == ("archive", "pg", "wal")
    assert sets.volume_set(world.snapshot, "unknown", "n1") == ("unknown",)


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        (mounting(LOCAL, on="n1"), "node n2 cannot run service db: scheduling constraints not satisfied"),
        (mounting(LOCAL, replicas=3), "node n2 has its own volume pg, which service db uses"),
        (mounting(LOCAL, on="n1", is_global=True), "service db is global"),
    ],
)
def test_a_destination_is_refused_if_the_tasks_could_not_follow(spec: ServiceSpec, reason: str):
    world = running(spec)
    assert sets.refusal_of_destination(world.snapshot, ["pg"], "n1", "n2").startswith(reason)
    assert sets.choose_destination(world.snapshot, ["pg"], "n1") == ""


def test_a_node_is_not_removed_during_an_operation_but_is_once_its_data_has_left():
    world = running()
    cluster = world.snapshot.cluster
    assert cluster is not None
    world.apply([Update(replace(cluster, spec=replace(cluster.spec, remove_down_nodes_after_seconds=60)))])
    world.begin("n1", "n2")
    world.settle()
    world.kill("n1")
    world.clock.advance(100)
    with pytest.raises(FailedPrecondition, match="the move of volume pg is in progress"):
        remove_node(world.snapshot, "n1", force=False, now=world.clock.now())
    assert (
        "the move of volume pg"
        in remove_if_dead(world.snapshot, "n1", voters=(), leader_since=0, now=world.clock.now()).why
    )
    world.finish()
    assert [task.state for task in world.tasks("db") if task.node_id == "n1"] == [TaskState.SHUTDOWN]
    world.apply(remove_if_dead(world.snapshot, "n1", voters=(), leader_since=0, now=world.clock.now()).changes)
    assert world.snapshot.node("n1") is None
