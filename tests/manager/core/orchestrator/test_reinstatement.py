"""A node that was only silent keeps the tasks that were replaced nowhere else."""

from collections.abc import Callable
from typing import Any

import pytest
from lib.worlds.cluster_volume_world import ClusterVolumeWorld, cluster
from lib.worlds.volume_world import (
    BIND,
    FAILS_OVER,
    LOCAL,
    NFS,
    START_FIRST,
    OperationWorld,
    VolumeWorld,
    exclusive,
    mounting,
)
from msgspec.structs import replace

from pyswarm.common.specs.storage.failover import ALWAYS, FAILOVER_LABEL
from pyswarm.manager.core.operations.network_removal import remove_network
from pyswarm.manager.core.orchestrator import reinstatement
from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.manager.core.orchestrator.reinstatement import reinstate_tasks
from pyswarm.manager.core.orchestrator.revalidate import still_valid
from pyswarm.manager.core.volumes.cluster_state import with_cluster
from pyswarm.manager.features.volumes.sets import relocated
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.conflict import Conflict
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.spec import ReplicatedJob, RestartPolicy, ServiceSpec
from pyswarm.proto.model.states import Availability, JobState, NodeState, RestartCondition, TaskState, UpdateState
from pyswarm.proto.model.volumes import OperationKind, OperationPhase, VolumeOperation

NEVER = RestartPolicy(condition=RestartCondition.NONE)

IMMOVABLE = {
    "local volume": mounting(LOCAL),
    "cluster volume": mounting(cluster()),
    "exclusive shared volume": mounting(exclusive(NFS)),
    "exclusive host path": mounting(exclusive(BIND)),
    "constraint": mounting(on="n2"),
    "built-in network": mounting(on="n2", networks=("bridge",)),
    "global": mounting(is_global=True),
    "no room": mounting(replicas=3, max_replicas=1),
    "no restarts": mounting(restart=NEVER),
}


def silenced(world: VolumeWorld, spec: ServiceSpec) -> Task:
    """Run the service, have the node of a task declared down, and return that task."""
    world.create(spec)
    world.run_for(2)
    task = world.running("db")[0]
    world.kill(task.node_id)
    world.run_for(5)
    assert task.id not in live_ids(world)
    return task


def live_ids(world: VolumeWorld) -> set[str]:
    return {task.id for task in world.tasks("db") if task.is_live}


def on_return(world: VolumeWorld, task: Task) -> tuple[Change, ...]:
    return reinstate_tasks(world.snapshot, world.in_state(task.node_id, NodeState.READY))


def set_stopped(world: VolumeWorld, *states: bool) -> None:
    for is_stopped in states:
        world.apply([Update(replace(world.service("db"), is_stopped=is_stopped))])
        world.run_for(1)


@pytest.mark.parametrize("spec", IMMOVABLE.values(), ids=IMMOVABLE)
def test_repeated_silences_leave_no_trace_in_tasks_that_cannot_move(spec: ServiceSpec) -> None:
    world = ClusterVolumeWorld()
    world.run(spec)
    tasks = [replace(task, version=0) for task in world.tasks("db")]
    for has_election in (False, True):
        world.kill(tasks[0].node_id)
        world.run_for(10)
        assert tasks[0].id not in live_ids(world)
        if has_election:
            world.elect()
        world.reconnect(tasks[0].node_id)
        world.settle()
        assert [replace(task, version=0) for task in world.tasks("db")] == tasks


def test_a_task_that_awaits_its_first_health_check_is_kept() -> None:
    world = VolumeWorld(1)
    world.unwell.add("db:1")
    world.run(mounting())
    ids = live_ids(world)
    world.kill("n1")
    world.run_for(5)
    world.reconnect("n1")
    assert live_ids(world) == ids


def test_a_task_that_was_replaced_stops() -> None:
    world = VolumeWorld()
    assert not on_return(world, silenced(world, mounting()))


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_replacement_that_has_run_counts_after_its_own_loss(has_ended: bool) -> None:
    world = VolumeWorld(2)
    world.limit_history(0)
    task = silenced(world, mounting(NFS, labels=FAILS_OVER))
    (replacement,) = world.running("db")
    if has_ended:
        world.fail(replacement)
    world.kill(replacement.node_id)
    world.run_for(5)
    assert not on_return(world, task)


def test_a_placement_that_is_written_first_wins() -> None:
    world = VolumeWorld(2)
    world.drain("n2")
    changes = on_return(world, silenced(world, mounting(NFS, labels=FAILS_OVER)))
    world.drain("n2", Availability.ACTIVE)
    world.round()
    with pytest.raises(Conflict):
        world.apply(changes)


def test_an_eviction_that_is_not_written_yet_is_dropped() -> None:
    world = VolumeWorld(1)
    world.run(mounting())
    world.kill("n1")
    snapshot, service = world.snapshot, world.service("db")
    eviction = reconcile(snapshot, service, now=world.clock.now(), new_id=world.new_id).changes
    world.reconnect("n1")
    assert eviction
    assert not still_valid(eviction, service.id, then=snapshot, now=world.snapshot)


@pytest.mark.parametrize(("before", "after"), [("first boot", "second boot"), ("", "")])
def test_a_node_that_may_have_rebooted_gets_new_tasks(before: str, after: str) -> None:
    world = VolumeWorld()
    node = world.in_state(silenced(world, mounting(LOCAL)).node_id, NodeState.DOWN)
    world.apply([Update(replace(node, description=replace(node.description, instance_id=before)))])
    node = world.in_state(node.id, NodeState.READY)
    assert not reinstate_tasks(world.snapshot, replace(node, description=replace(node.description, instance_id=after)))


REQUESTS: dict[str, Callable[[VolumeWorld], None]] = {
    "drain": lambda world: world.drain("n1"),
    "node rm": lambda world: world.remove_node("n1"),
    "service rm": lambda world: world.remove("db"),
    "scale to 0": lambda world: world.scale("db", 0),
    "stop": lambda world: set_stopped(world, True),
    "stop and start": lambda world: set_stopped(world, True, False),
}


@pytest.mark.parametrize("act", REQUESTS.values(), ids=REQUESTS)
def test_what_a_user_ends_during_the_silence_stays_ended(act: Callable[[VolumeWorld], None]) -> None:
    world = VolumeWorld()
    silenced(world, mounting(LOCAL, on="n1"))
    node = world.in_state("n1", NodeState.READY)
    act(world)
    world.run_for(5)
    node = replace(world.snapshot.node("n1") or node, status=node.status)
    assert not reinstate_tasks(world.snapshot, node)


def test_a_stopped_global_service_stays_stopped() -> None:
    world = VolumeWorld()
    task = silenced(world, mounting(is_global=True))
    set_stopped(world, True)
    assert not on_return(world, task)


def test_a_stop_from_before_the_silence_stands() -> None:
    world = VolumeWorld(1)
    world.run(mounting(LOCAL))
    (task,) = world.running("db")
    world.hung.add(task.id)
    world.drain("n1")
    world.run_for(5)
    world.kill("n1")
    world.drain("n1", Availability.ACTIVE)
    assert not on_return(world, task)


@pytest.mark.parametrize("options", [{}, {"update": START_FIRST}])
def test_an_interrupted_prefetch_starts_again_beside_the_old_task(options: dict[str, Any]) -> None:
    world = VolumeWorld()
    world.run(mounting(exclusive(LOCAL), **options))
    (task,) = world.running("db")
    world.pull_seconds["db:2"] = 30
    world.update(mounting(exclusive(LOCAL), image="db:2", **options))
    world.run_for(5)
    world.kill(task.node_id)
    world.run_for(10)
    world.reconnect(task.node_id)
    world.run_for(20)
    assert task.id in live_ids(world)
    world.settle()
    assert world.service("db").update_status.state is UpdateState.COMPLETED
    assert world.running("db") == world.fresh("db")
    assert not world.has_overlapped


def test_the_task_that_survived_a_failed_update_is_kept() -> None:
    world = VolumeWorld(1)
    world.run(mounting(LOCAL))
    ids = live_ids(world)
    world.missing.add("db:2")
    world.run(mounting(LOCAL, image="db:2"))
    world.kill("n1")
    world.run_for(10)
    world.reconnect("n1")
    world.settle()
    assert live_ids(world) == ids


def test_an_update_that_completed_without_the_node_is_not_reopened() -> None:
    world = VolumeWorld()
    task = silenced(world, mounting(is_global=True))
    world.update(mounting(is_global=True, image="db:2", update=START_FIRST))
    world.run_for(60)
    assert not on_return(world, task)


def test_a_task_whose_network_was_removed_stops() -> None:
    world = VolumeWorld()
    world.create_network("back")
    task = silenced(world, mounting(LOCAL, networks=("back",)))
    world.update(mounting(LOCAL))
    world.run_for(2)
    assert on_return(world, task)
    world.apply(remove_network(world.snapshot, world.network("back")).changes)
    assert not on_return(world, task)


def test_a_job_finishes_in_its_first_task() -> None:
    world = VolumeWorld(1)
    task = silenced(world, replace(mounting(job=ReplicatedJob(1, 1)), labels={FAILOVER_LABEL: ALWAYS}))
    world.reconnect("n1")
    world.settle()
    assert [(each.id, each.state) for each in world.tasks("db")] == [(task.id, TaskState.COMPLETE)]


def test_a_job_that_was_reported_as_failed_stays_failed() -> None:
    world = VolumeWorld(1)
    task = silenced(world, replace(mounting(job=ReplicatedJob(1, 1), restart=NEVER), labels={FAILOVER_LABEL: ALWAYS}))
    assert world.service("db").job_status.state is JobState.FAILED
    assert not on_return(world, task)


@pytest.mark.parametrize("phase", [OperationPhase.FETCHING, OperationPhase.STOPPING, OperationPhase.SUCCEEDED])
def test_a_task_whose_volume_is_restored_elsewhere_stops(phase: OperationPhase) -> None:
    world = OperationWorld()
    task = silenced(world, mounting(LOCAL, on="n1"))
    world.begin("n1", "n2", kind=OperationKind.RESTORE)
    (operation,) = world.snapshot.all(VolumeOperation)
    world.apply([Update(replace(operation, phase=phase))])
    if phase is OperationPhase.SUCCEEDED:
        world.relocate("pg", "n1", "n2")
    assert not on_return(world, task)


@pytest.mark.parametrize("node_ids", [("n2",), ("n2", "n1")])
def test_a_task_whose_volume_has_failed_over_stops_even_if_it_came_back(node_ids: tuple[str, ...]) -> None:
    world = ClusterVolumeWorld()
    task = silenced(world, mounting(cluster(), on="n1"))
    for node_id in node_ids:
        world.apply([Update(relocated(world.snapshot, world.volume(), node_id, now=world.clock.now()))])
    assert not on_return(world, task)


@pytest.mark.parametrize("fields", [{"conflict": "two copies"}, {"options": {"availability": "drain"}}])
def test_a_task_whose_cluster_volume_may_not_be_used_stops(fields: dict[str, Any]) -> None:
    world = ClusterVolumeWorld()
    task = silenced(world, mounting(cluster()))
    world.apply([Update(with_cluster(world.volume(), **fields))])
    assert not on_return(world, task)


def test_an_exclusive_mount_stays_with_its_task() -> None:
    world = VolumeWorld()
    task = silenced(world, mounting(exclusive(NFS)))
    world.create(mounting(exclusive(NFS), name="rival"))
    world.run_for(5)
    world.reconnect(task.node_id)
    world.settle()
    assert "has it mounted for writing" in world.wait_reason("rival")
    assert not world.has_overlapped


def test_tasks_beyond_the_size_of_an_entry_are_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reinstatement, "CHANGES_BYTES_MAX", 2000)
    world = VolumeWorld(1)
    silenced(world, mounting(replicas=20))
    world.reconnect("n1")
    world.settle()
    assert len(world.running("db")) == 20
    assert {task.attempt for task in world.running("db")} == {0, 1}
