"""Jobs and one-replica services go to the data that another service wrote, wait for it, or are warned of it."""

from collections.abc import Callable

import pytest
from lib.specs.builders import a_node, a_service_spec
from lib.worlds.volume_world import LOCAL, START_FIRST, VolumeWorld, mounting, read_only
from msgspec.structs import replace

from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.spec import CronSchedule, GlobalJob, Mount, ReplicatedJob, ServiceSpec
from pyswarm.proto.model.states import TaskState, VolumePolicy

JOB = ReplicatedJob()
BACKUP = mounting(read_only(LOCAL), name="backup", job=JOB)
ARCHIVE = replace(LOCAL, source="archive", target="/archive")


@pytest.fixture
def world() -> VolumeWorld:
    """Volume pg has its data on n2, which is the fullest node and so the scheduler's last choice."""
    world = VolumeWorld()
    world.run(mounting(LOCAL, on="n2"), a_service_spec("crowd", replicas=4, constraints=("node.id==n2",)))
    return world


@pytest.mark.parametrize("mount", [LOCAL, read_only(LOCAL)], ids=["writable", "read-only"])
def test_a_job_and_a_new_service_go_to_the_data(world: VolumeWorld, mount: Mount):
    world.run(mounting(mount, name="backup", job=ReplicatedJob(2, 3)), mounting(mount, name="viewer"))
    assert (world.completed_on("backup"), world.nodes_of("viewer")) == (["n2"] * 3, ["n2"])


def test_a_cron_job_goes_to_the_data(world: VolumeWorld):
    world.create(replace(BACKUP, schedule=CronSchedule("* * * * *")))
    world.rounds(30)
    assert set(world.completed_on("backup")) == {"n2"}


def test_a_renamed_service_finds_the_data_of_the_removed_one(world: VolumeWorld):
    world.remove("db")
    world.settle()
    world.run(mounting(LOCAL, name="postgres"))
    assert world.nodes_of("postgres") == ["n2"]


def test_a_mount_that_an_update_adds_takes_the_task_to_the_data(world: VolumeWorld):
    world.run(mounting(name="viewer"))
    world.run(mounting(read_only(LOCAL), name="viewer"))
    assert world.nodes_of("viewer") == ["n2"]


def test_a_start_first_update_keeps_the_old_task_while_the_new_one_waits_for_data(world: VolumeWorld):
    world.run(mounting(name="viewer", update=START_FIRST))
    world.drain("n2")
    world.run(mounting(read_only(LOCAL), name="viewer", update=START_FIRST))
    assert [task.spec_version for task in world.running("viewer")] == [1]


def test_a_service_stays_with_its_own_data_and_is_warned_of_an_added_volume(world: VolumeWorld):
    world.run(mounting(ARCHIVE, name="app"))
    home, both = world.nodes_of("app"), mounting(ARCHIVE, read_only(LOCAL), name="app")
    (warning,) = world.warnings(both)
    assert "the data of volume pg is on node n2, but its task will run on another node" in warning
    world.run(both)
    assert world.nodes_of("app") == home


@pytest.mark.parametrize(
    ("written", "read"),
    [
        ("pg-{{.Task.Slot}}", "pg-1"),
        ("{{.Service.Name}}-data", "db-data"),
        ("pg-{{.Node.Hostname}}", "pg-n2"),
        ("pg-1", "pg-{{.Task.Slot}}"),
    ],
)
def test_placeholders_in_volume_names_are_resolved(world: VolumeWorld, written: str, read: str):
    world.run(mounting(replace(LOCAL, source=written), on="n2"))
    world.run(mounting(replace(LOCAL, source=read), name="backup", job=JOB))
    assert world.completed_on("backup") == ["n2"]


def test_a_volume_that_its_service_no_longer_mounts_is_still_found(world: VolumeWorld):
    world.run(mounting(ARCHIVE, on="n2"))
    world.remove("db")
    world.settle()
    world.run(BACKUP)
    assert world.completed_on("backup") == ["n2"]


@pytest.mark.parametrize("writer", [{"is_global": True}, {"job": JOB}, {"job": GlobalJob()}], ids=str)
def test_data_of_global_services_and_jobs_is_found(world: VolumeWorld, writer: dict[str, object]):
    world.run(mounting(ARCHIVE, name="writer", on="n2", **writer))  # type: ignore[arg-type]
    world.run(mounting(ARCHIVE, name="backup", job=JOB))
    assert world.completed_on("backup") == ["n2"]


def test_a_job_that_ends_before_it_is_seen_running_has_left_data():
    world = VolumeWorld()
    world.create(mounting(LOCAL, name="seed", job=JOB, on="n3"))
    world.rounds(1)
    world.end(world.tasks("seed")[0])
    world.run(BACKUP)
    assert world.completed_on("backup") == ["n3"]


def test_services_that_are_deployed_together_meet_at_the_writer():
    world = VolumeWorld()
    world.run(BACKUP, mounting(LOCAL, on="n3"))
    assert world.completed_on("backup") == ["n3"]


def test_a_job_leaves_the_empty_volume_of_its_earlier_runs_for_the_real_data():
    world = VolumeWorld()
    world.run(mounting(LOCAL, name="backup", job=JOB))
    assert world.completed_on("backup") == ["n1"]
    world.run(mounting(LOCAL, on="n2"))
    world.run(mounting(LOCAL, name="backup", job=JOB, image="db:2"))
    assert world.completed_on("backup")[-1] == "n2"


def lose_and_remove(world: VolumeWorld, node_id: str) -> None:
    world.kill(node_id)
    world.remove_node(node_id)


@pytest.mark.long
@pytest.mark.parametrize(
    ("event", "state"),
    [(VolumeWorld.kill, "is down"), (VolumeWorld.drain, "is drained"), (lose_and_remove, "was removed")],
)
@pytest.mark.parametrize("spec", [BACKUP, mounting(read_only(LOCAL), name="backup")], ids=["job", "service"])
def test_a_task_waits_for_an_unavailable_node_and_the_warning_names_it(
    world: VolumeWorld, event: Callable[[VolumeWorld, str], None], state: str, spec: ServiceSpec
):
    event(world, "n2")
    world.rounds(10)
    (warning,) = world.warnings(spec)
    assert f"the data of volume pg is on node n2, which {state}. Its task will wait" in warning
    world.create(spec)
    world.rounds(10)
    assert world.wait_reason("backup").startswith(f"waits for node n2, which has its volumes and {state}")


def test_a_reader_stays_with_its_own_copy_when_the_writers_node_is_removed(world: VolumeWorld):
    world.run(mounting(read_only(LOCAL), name="viewer", on="n3"))
    lose_and_remove(world, "n2")
    world.fail(world.running("viewer")[0])
    world.settle()
    assert world.nodes_of("viewer") == ["n3"]


def test_a_waiting_job_follows_its_data_to_another_node(world: VolumeWorld):
    world.drain("n2")
    world.run(BACKUP)
    world.run(replace(mounting(LOCAL, on="n3"), volume_policy=VolumePolicy.EMPTY))
    assert world.completed_on("backup") == ["n3"]


def test_a_job_whose_constraints_exclude_the_data_waits_unless_it_may_start_empty(world: VolumeWorld):
    job = mounting(read_only(LOCAL), name="backup", job=JOB, on="n1")
    (warning,) = world.warnings(job)
    assert "on node n2, which its constraints exclude" in warning
    world.run(job)
    assert "waits for node n2" in world.wait_reason("backup")
    world.run(replace(job, volume_policy=VolumePolicy.EMPTY))
    assert world.completed_on("backup") == ["n1"]


def test_a_service_that_is_pinned_elsewhere_runs_there_with_a_warning(world: VolumeWorld):
    second = mounting(LOCAL, name="second", on="n1")
    assert any("the data of volume pg is on node n2" in warning for warning in world.warnings(second))
    world.run(second)
    assert world.nodes_of("second") == ["n1"]


def test_with_data_on_several_nodes_a_job_runs_on_one_of_them_with_a_warning(world: VolumeWorld):
    world.run(mounting(LOCAL, name="second", on="n3"))
    (warning,) = world.warnings(BACKUP)
    assert "volume pg has different data on nodes n2 and n3" in warning
    assert world.warnings(mounting(read_only(LOCAL), name="backup", job=JOB, on="n2")) == []
    world.run(BACKUP)
    assert world.completed_on("backup") == ["n3"]


def test_a_job_whose_volumes_are_on_different_nodes_waits(world: VolumeWorld):
    world.run(mounting(ARCHIVE, name="archiver", on="n3"))
    job = mounting(read_only(LOCAL), read_only(ARCHIVE), name="backup", job=JOB)
    reason = "no node has all of its volumes (pg on n2, archive on n3)"
    assert [reason in warning for warning in world.warnings(job)] == [True]
    world.run(job)
    assert reason in world.wait_reason("backup")


@pytest.mark.parametrize("mode", [{"replicas": 3}, {"is_global": True}, {"job": GlobalJob()}], ids=str)
def test_services_with_tasks_on_many_nodes_are_spread_with_a_warning(world: VolumeWorld, mode: dict[str, object]):
    spec = mounting(read_only(LOCAL), name="many", **mode)  # type: ignore[arg-type]
    (warning,) = world.warnings(spec)
    assert "the data of volume pg is on node n2; tasks on other nodes get an empty volume" in warning
    world.run(spec)
    assert {task.node_id for task in world.tasks("many")} == {"n1", "n2", "n3"}


def test_the_command_that_why_prints_reattaches_only_the_slots_of_the_removed_node():
    world = VolumeWorld(2)
    world.run(mounting(LOCAL, replicas=2))
    lose_and_remove(world, "n1")
    world.join(a_node("rejoined"))
    world.settle()
    assert [task.state for task in world.tasks("db") if task.is_live] == [TaskState.PENDING, TaskState.RUNNING]
    remedy = explain_service(world.snapshot, world.service("db"), ()).remedies[0]
    label, _, value = remedy.partition("--label-add ")[2].split()[0].partition("=")
    node = world.snapshot.node("rejoined")
    assert node is not None
    world.apply([Update(replace(node, spec=replace(node.spec, labels={label: value})))])
    world.settle()
    assert world.nodes_of("db") == ["n2", "rejoined"]
