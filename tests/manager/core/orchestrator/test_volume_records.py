"""Each copy of a volume is on record before a task can write it, whatever becomes of tasks, slots and services."""

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.volume_world import BIND, LOCAL, NFS, START_FIRST, VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.core.dispatcher.assignments import assignments_of
from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.manager.core.orchestrator.volume_records import record_data_locations
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.core.volumes.locations import VolumeLocations
from pyswarm.manager.features.volumes.sets import services_using
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.objects import HostFolder
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.model.states import VolumePolicy

OTHER = replace(LOCAL, source="other")


@pytest.fixture(params=[0, 5], ids="history {}".format)
def world(request: pytest.FixtureRequest) -> VolumeWorld:
    world = VolumeWorld()
    world.limit_history(request.param)
    return world


def crowd(world: VolumeWorld, node_id: str) -> None:
    world.create(a_service_spec(f"crowd-{node_id}", replicas=4, constraints=(f"node.id=={node_id}",)))
    world.rounds(4)


def test_a_rollback_returns_to_its_volume_after_the_history_has_turned_over(world: VolumeWorld):
    world.run(mounting(LOCAL))
    crowd(world, "n1")
    world.run(mounting(OTHER, on="n2"))
    for _ in range(7):
        world.fail(world.running("db")[0])
        world.settle()

    world.run(mounting(LOCAL))
    assert world.nodes_of("db") == ["n1"]


def test_a_recreated_service_gets_the_copy_that_was_written_last(world: VolumeWorld):
    world.run(mounting(LOCAL, replicas=2))
    world.kill("n1")
    world.settle()
    assert not world.warnings(mounting(LOCAL)), "the slot on the lost node is the one that goes"
    world.run(mounting(LOCAL))
    world.boot("n1")
    world.settle()
    assert [(task.slot, task.node_id) for task in world.running("db")] == [(2, "n2")]

    world.remove("db")
    world.settle()
    world.run(mounting(LOCAL))
    assert world.nodes_of("db") == ["n2"]

    world.run(mounting(LOCAL, replicas=2))
    assert not world.has_overlapped


def test_a_recreated_service_gets_the_host_path_that_was_written_last(world: VolumeWorld):
    world.run(mounting(BIND, replicas=2))
    world.fail(world.running("db")[0])
    world.run(mounting(BIND))
    assert [(task.slot, task.node_id) for task in world.running("db")] == [(2, "n2")]

    world.remove("db")
    world.settle()
    world.run(mounting(BIND))
    assert world.nodes_of("db") == ["n2"]


@pytest.mark.parametrize("mount", [LOCAL, BIND], ids=["volume", "host path"])
def test_a_task_that_fails_its_first_health_checks_is_retried_on_what_it_wrote(world: VolumeWorld, mount: Mount):
    world.unwell.add("db:1")
    world.run(mounting(mount))
    crowd(world, "n1")
    if mount is BIND:  # an agent reports a task's folders before it starts the task
        (task,) = world.fresh("db")
        world.apply([Update(replace(task, status=replace(task.status, folders=(HostFolder(BIND.source),))))])
        world.round()

    world.fail(world.fresh("db")[0])
    world.unwell.clear()
    world.settle()
    assert world.nodes_of("db") == ["n1"]


def test_a_node_gets_a_task_only_once_its_volume_is_on_record(world: VolumeWorld):
    service = world.create(mounting(LOCAL))
    world.apply(reconcile(world.snapshot, service, now=world.clock.now(), new_id=world.new_id).changes)
    world.apply(schedule(world.snapshot, world.tasks("db"), now=world.clock.now()).changes)
    assert not assignments_of(world.snapshot, "n1").tasks

    world.apply(record_data_locations(world.snapshot, service.id))
    assert assignments_of(world.snapshot, "n1").tasks


def test_a_task_that_could_not_have_written_leaves_no_record(world: VolumeWorld):
    world.missing.add("db:1")
    world.create(mounting(LOCAL))
    world.round()
    assert world.snapshot.count("location") == 1

    world.remove("db")
    world.settle()
    assert not world.snapshot.count("location")


def test_a_node_that_is_lost_before_it_reports_a_start_may_have_data(world: VolumeWorld):
    world.create(mounting(LOCAL))
    world.round()
    world.kill("n1")
    world.rounds(5)
    assert world.wait_reason("db").startswith("waits for node n1")


def test_a_late_report_does_not_bring_a_slot_back_to_a_copy_that_it_has_left(world: VolumeWorld):
    world.create(replace(mounting(LOCAL), volume_policy=VolumePolicy.EMPTY))
    world.round()
    world.kill("n1")
    world.rounds(5)
    world.end(world.tasks("db")[0])
    world.boot("n1")
    world.fail(world.running("db")[0])
    world.settle()
    assert world.nodes_of("db") == ["n2"]
    assert sorted(VolumeLocations(world.snapshot).all_nodes("pg")) == ["n1", "n2"]


def test_a_constraint_that_chooses_no_node_does_not_choose_the_older_copy(world: VolumeWorld):
    constraints = ("node.id!=n3",)
    world.run(mounting(LOCAL, replicas=2, constraints=constraints))
    world.fail(world.running("db")[0])
    world.run(mounting(LOCAL, constraints=constraints))
    assert [(task.slot, task.node_id) for task in world.running("db")] == [(2, "n2")]
    world.remove("db")
    world.settle()
    world.remove_node("n2")

    world.run(mounting(LOCAL, constraints=constraints))
    assert not world.nodes_of("db")
    assert "was removed from the cluster" in world.wait_reason("db")

    world.run(mounting(LOCAL, on="n1"))
    assert world.nodes_of("db") == ["n1"]


# -- a failed update has dropped the mount, so only the last working version has it


def fail_to_drop(world: VolumeWorld, mount: Mount) -> None:
    world.run(mounting(mount))
    world.missing.add("db:typo")
    world.run(mounting(image="db:typo", update=START_FIRST))


@pytest.mark.parametrize("mount", [LOCAL, BIND], ids=["volume", "host path"])
def test_the_last_working_version_returns_to_its_data(world: VolumeWorld, mount: Mount):
    fail_to_drop(world, mount)
    crowd(world, "n1")

    world.fail(world.running("db")[0])
    world.settle()
    assert world.nodes_of("db") == ["n1"]


def test_the_last_working_version_is_known_to_wait_for_its_volume(world: VolumeWorld):
    fail_to_drop(world, LOCAL)
    world.kill("n1")
    world.settle()

    assert "--failover always" in " ".join(explain_service(world.snapshot, world.service("db"), []).remedies)


def test_the_last_working_version_never_starts_beside_a_writer_that_is_slow_to_stop(world: VolumeWorld):
    fail_to_drop(world, NFS)
    world.hung.add(world.running("db")[0].id)
    world.drain("n1")
    world.run_for(300)
    assert world.nodes_of("db") == ["n1"]


def test_a_drain_stops_the_last_working_version_before_it_starts_another_writer(world: VolumeWorld):
    fail_to_drop(world, NFS)
    world.drain("n1", timeout_seconds=300)
    world.settle()
    assert world.nodes_of("db") == ["n2"]
    assert not world.has_overlapped


def test_the_last_working_version_counts_as_a_user_of_its_volume(world: VolumeWorld):
    fail_to_drop(world, LOCAL)
    assert services_using(world.snapshot, ["pg"], "n1") == (world.service("db"),)
