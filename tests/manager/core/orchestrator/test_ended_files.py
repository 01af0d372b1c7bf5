"""An ended task's files are discarded only on request, and its task volumes outlive a crash."""

import pytest
from lib.worlds.volume_world import VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import TASK_VOLUMES
from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.manager.core.dispatcher.assignments import assignments_of, difference, with_final_updates
from pyswarm.manager.core.operations.services import remove_service, stop_or_start_service
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.model.states import FilesFate, MountType, Persistence, StableSlots, TaskState

ONLY = mounting(replicas=1)
STABLE = replace(mounting(replicas=2), stable_slots=StableSlots.PARALLEL)
PROJECT = replace(mounting(replicas=2), labels={STACK_LABEL: "shop", PROJECT_LABEL: "shop"})
SCRATCH = Mount(MountType.TASK, "scratch", "/scratch")

unique_replicas = pytest.mark.parametrize("spec", [ONLY, STABLE, PROJECT], ids=["only", "stable slot", "project"])


def deployed(spec):
    world = VolumeWorld()
    for node in list(world.snapshot.nodes()):
        description = replace(node.description, features=(*node.description.features, TASK_VOLUMES))
        world.apply([Update(replace(node, description=description))])
    world.run(spec)
    return world, world.running("db")[0]


def fate(world, task):
    world.run_for(120)
    return world.snapshot.task(task.id).files_fate


def change_template(world, **changes):
    spec = world.service("db").spec
    world.update(replace(spec, task_template=replace(spec.task_template, **changes)))


def change_variable(world):
    change_template(world, container_spec=replace(world.service("db").spec.task_template.container_spec, env=("A=1",)))


def recreate(world):
    change_template(world, force_update=world.service("db").spec.task_template.force_update + 1)


def stop(world):
    world.apply(stop_or_start_service(world.snapshot, world.service("db").id, is_stopped=True).changes)
    world.settle()


@unique_replicas
def test_a_node_that_returns_after_a_failover_sets_the_files_aside(spec):
    world, task = deployed(spec)
    world.kill(task.node_id)
    world.run_for(120)
    recreate(world)  # that concerns the containers that have replaced it
    world.run_for(120)
    world.boot(task.node_id)
    assert fate(world, task) is FilesFate.SET_ASIDE


@unique_replicas
def test_a_drain_sets_the_files_aside(spec):
    world, task = deployed(spec)
    world.drain(task.node_id)
    assert fate(world, task) is FilesFate.SET_ASIDE


def test_a_crash_of_an_only_replica_sets_the_files_aside():
    world, task = deployed(ONLY)
    world.fail(task)
    assert fate(world, task) is FilesFate.SET_ASIDE


@pytest.mark.parametrize("spec", [mounting(replicas=2), replace(ONLY, persistence=Persistence.DISPOSABLE)])
def test_disposable_replicas_cost_no_write(spec):
    world, task = deployed(spec)
    world.fail(task)
    assert (fate(world, task), task.sets_files_aside) == (FilesFate.UNDECIDED, False)


@unique_replicas
@pytest.mark.parametrize("request_", [change_variable, recreate])
def test_new_containers_discard_the_files(spec, request_):
    world, task = deployed(spec)
    request_(world)
    assert fate(world, task) is FilesFate.DISCARD


@pytest.mark.parametrize("spec", [PROJECT, mounting(replicas=2)], ids=["project", "disposable"])
def test_a_recreation_frees_the_files_although_no_task_can_start(spec):
    world, task = deployed(spec)
    world.fail(task)
    placement = replace(spec.task_template.placement, constraints=("node.hostname==none",))
    change_template(world, force_update=1, placement=placement)
    assert fate(world, task) is FilesFate.DISCARD


def test_a_stopped_service_keeps_its_files_in_place():
    world, task = deployed(PROJECT)
    stop(world)
    assert fate(world, task) is FilesFate.UNDECIDED


def final_fates(world, node_id, event):
    """Return what a node is told if it receives the event and all its consequences in one message."""
    sent = assignments_of(world.snapshot, node_id)
    event(world)
    world.run_for(120)
    changed = difference(sent, assignments_of(world.snapshot, node_id, sent=sent))
    assert changed.remove
    updates = with_final_updates(world.snapshot, sent, changed).update
    return {assigned.task.files_fate for assigned in updates if assigned.task.id in changed.remove}


def test_a_node_learns_that_a_stopped_service_was_removed_on_request():
    world, task = deployed(PROJECT)
    stop(world)

    def remove(world):
        world.apply(remove_service(world.snapshot, world.service("db").id).changes)

    assert final_fates(world, task.node_id, remove) == {FilesFate.DISCARD}


def test_without_history_only_a_change_discards_the_files():
    world, task = deployed(ONLY)
    world.limit_history(0)
    assert final_fates(world, task.node_id, lambda world: world.fail(task)) == set()
    assert final_fates(world, world.running("db")[0].node_id, change_variable) == {FilesFate.DISCARD}


def test_a_crashed_task_leaves_its_task_volumes_to_the_next_on_its_node():
    world, task = deployed(mounting(SCRATCH, replicas=2))
    world.limit_history(0)
    world.run(mounting(name="load", on=task.node_id, replicas=3))
    world.fail(task)
    world.run_for(1)
    (successor,) = (other for other in world.tasks("db") if other.slot == task.slot and other.is_live)
    assert (successor.state, successor.node_id) == (TaskState.READY, task.node_id)
    assert world.snapshot.task(earlier_of(successor).files_task_id).id == task.id


def test_an_update_starts_with_empty_task_volumes():
    world, _ = deployed(mounting(SCRATCH, replicas=2))
    change_variable(world)
    world.run_for(120)
    assert {earlier_of(task).files_task_id for task in world.running("db")} == {""}
