"""Slots that a paused or canary update has not reached get the last version that worked, also without task history."""

import pytest
from lib.worlds.cluster_volume_world import ClusterVolumeWorld, cluster
from lib.worlds.volume_world import LOCAL, START_FIRST, VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.core.dispatcher.volume_jobs import arriving_images
from pyswarm.manager.core.operations.services import pause_or_resume_update, stop_or_start_service
from pyswarm.manager.core.volumes.records import record_for
from pyswarm.manager.features.volumes.cluster.requests import users_of_cluster_volume
from pyswarm.manager.features.volumes.requests import move
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.spec import Dependency, UpdateConfig
from pyswarm.proto.model.states import Availability, UpdateState


@pytest.fixture
def world():
    world = VolumeWorld()
    world.limit_history(0)
    world.missing.add("db:typo")
    world.broken.add("db:broken")
    return world


def upgrade_from_format_6(world):
    """That format has left the working version to the task history."""
    world.apply([Update(replace(world.service("db"), working_version=0))])
    for task in sorted(world.tasks("db"), key=lambda task: task.version):  # the order of their last writes matters
        world.apply([Update(replace(task, earlier=None))])
    world.migrate()


def pause_at(world, image, *mounts, **options):
    world.run(mounting(*mounts, **options))
    world.update(mounting(*mounts, image=image, **options))
    world.run_for(120)
    assert world.service("db").update_status.state is UpdateState.PAUSED


def set_stopped(world, is_stopped):
    world.apply(stop_or_start_service(world.snapshot, world.service("db").id, is_stopped=is_stopped).changes)
    world.run_for(120)


def images(world):
    return sorted(world.snapshot.revision_of(task).task_template.container_spec.image for task in world.running("db"))


@pytest.mark.parametrize("node", ["n1", "n3"])
def test_a_global_service_comes_back_after_a_reboot(world, node):
    pause_at(world, "db:typo", is_global=True)
    world.kill(node)
    world.run_for(60)
    world.boot(node)
    world.run_for(60)
    assert images(world) == ["db:1"] * 3


@pytest.mark.parametrize(
    ("image", "options"),
    [
        ("db:typo", {"replicas": 3}),
        ("db:typo", {"is_global": True}),
        ("db:typo", {"replicas": 3, "depends_on": (Dependency("cache", is_optional=True),)}),
        ("db:broken", {"replicas": 3, "update": START_FIRST}),
    ],
)
@pytest.mark.parametrize("upgrades", [False, True])
def test_a_stopped_service_starts_again(world, image, options, upgrades):
    world.limit_history(5 if upgrades else 0)
    pause_at(world, image, **options)
    set_stopped(world, True)
    assert images(world) == []
    if upgrades:
        upgrade_from_format_6(world)
        world.run_for(10)
    set_stopped(world, False)
    assert images(world) == ["db:1"] * 3


@pytest.mark.parametrize("options", [{}, {"is_global": True}, {"depends_on": (Dependency("cache", is_optional=True),)}])
@pytest.mark.parametrize("is_stopped", [True, False], ids=["stopped", "crashed"])
def test_a_bad_update_is_noticed_although_it_finds_no_task_to_replace(world, options, is_stopped):
    world.run(mounting(**options))
    before = images(world)
    set_stopped(world, is_stopped)
    for task in world.running("db"):
        world.fail(task)

    world.update(mounting(image="db:typo", **options))
    world.run_for(120)
    assert world.service("db").update_status.state is UpdateState.PAUSED
    assert images(world) == before


def test_a_version_that_never_started_does_not_become_the_working_one(world):
    world.create(mounting(image="db:broken"))
    world.run_for(120)
    world.update(mounting(image="db:typo"))
    world.run_for(2)
    world.update(mounting(image="db:2"))
    assert world.service("db").fallback_version == 0


def test_a_task_that_restarted_beside_a_replacement_that_fits_nowhere_returns_after_a_reboot(world):
    world.run(mounting(LOCAL))
    world.update(mounting(LOCAL, image="db:2", reserve_cpus=1000))
    world.run_for(700)
    (task,) = world.running("db")
    world.fail(task)
    world.run_for(60)

    world.kill(task.node_id)
    world.run_for(60)
    world.boot(task.node_id)
    world.run_for(60)
    assert images(world) == ["db:1"]


@pytest.mark.parametrize("is_global", [False, True])
def test_a_replica_returns_after_a_reboot_while_its_replacement_still_waits_for_room(world, is_global):
    world.run(mounting(LOCAL, is_global=is_global, on="n1"))
    world.update(mounting(LOCAL, is_global=is_global, on="n1", image="db:2", reserve_cpus=1000))
    world.run_for(20)
    world.kill("n1")
    world.run_for(30)
    world.boot("n1")
    world.run_for(30)
    assert images(world) == ["db:1"]


@pytest.mark.parametrize("is_stopped_meanwhile", [False, True])
def test_a_canary_that_was_lost_before_it_started_does_not_return_as_a_second_one(world, is_stopped_meanwhile):
    canary = UpdateConfig(canary=("1",), monitor_seconds=600)
    world.run(mounting(is_global=True, update=canary, reserve_cpus=1))
    world.update(mounting(image="db:2", is_global=True, update=canary, reserve_cpus=1))
    world.round()
    world.kill("n1")
    world.run_for(30)
    set_stopped(world, is_stopped_meanwhile)
    set_stopped(world, False)
    world.boot("n1")
    world.run_for(30)
    assert images(world) == ["db:1", "db:1", "db:2"]


def test_new_replicas_run_it_until_the_update_is_resumed(world):
    pause_at(world, "db:typo")
    world.scale("db", 3)
    world.run_for(60)
    assert images(world) == ["db:1"] * 3

    world.missing.clear()
    service = world.service("db")
    world.apply(pause_or_resume_update(world.snapshot, service.id, 0, resume=True, now=world.clock.now()).changes)
    world.settle()
    assert images(world) == ["db:typo"] * 3
    assert world.service("db").working_version == 0


def test_it_outlasts_all_its_tasks_and_a_second_bad_update(world):
    pause_at(world, "db:typo")
    world.missing.add("db:another-typo")
    world.update(mounting(image="db:another-typo"))
    world.run_for(120)
    before = [task.id for task in world.running("db")]
    world.run_for(10)
    assert [task.id for task in world.running("db")] == before

    world.scale("db", 0)
    world.run_for(60)
    assert world.tasks("db") == ()
    world.scale("db", 2)
    world.run_for(60)
    assert images(world) == ["db:1"] * 2


def test_only_the_canary_runs_the_new_version_after_a_scale_up_and_a_crash(world):
    canary = UpdateConfig(canary=("1",), monitor_seconds=600)
    world.run(mounting(replicas=2, update=canary))
    world.update(mounting(image="db:2", replicas=2, update=canary))
    world.run_for(30)
    world.scale("db", 5)
    world.fail(world.running("db")[-1])
    world.run_for(30)
    assert images(world) == [*["db:1"] * 4, "db:2"]
    world.settle()
    assert images(world) == ["db:2"] * 5


def test_a_replica_whose_data_the_new_version_has_opened_is_not_downgraded(world):
    pause_at(world, "db:broken", LOCAL, replicas=2)
    world.fail(world.running("db")[0])
    world.run_for(300)
    assert [(task.slot, task.spec_version) for task in world.tasks("db") if task.is_live] == [(1, 2), (2, 1)]


def test_a_slot_whose_old_task_was_stopped_for_a_rejected_one_is_refilled(world):
    for node in world.snapshot.nodes():  # their agents cannot prefetch
        world.apply([Update(replace(node, description=replace(node.description, features=())))])
    pause_at(world, "db:typo")
    assert images(world) == ["db:1"]


def test_a_version_that_runs_in_every_slot_has_worked_although_its_update_stays_paused(world):
    pause_at(world, "db:broken")
    world.broken.clear()
    world.run_for(300)
    world.scale("db", 2)
    world.run_for(60)
    assert images(world) == ["db:broken"] * 2


def test_a_version_that_never_ran_is_no_fallback(world):
    world.create(mounting(image="db:typo"))
    world.run_for(60)
    world.update(mounting(image="db:broken"))
    world.run_for(120)
    world.scale("db", 2)
    world.run_for(60)
    assert [task.spec_version for task in world.tasks("db") if task.is_wanted] == [2, 2]


@pytest.mark.parametrize("world", [7], indirect=True)
@pytest.mark.parametrize(("image", "expected"), [("db:broken", "db:broken"), ("db:typo", "db:1")])
def test_scaling_to_zero_and_back_does_not_start_the_old_version_on_converted_data(world, image, expected):
    pause_at(world, image, LOCAL)
    world.scale("db", 0)
    world.run_for(60)
    world.broken.clear()
    world.scale("db", 1)
    world.run_for(60)
    assert images(world) == [expected]


@pytest.mark.parametrize("world", [7], indirect=True)
@pytest.mark.parametrize("is_replaced", [False, True], ids=["paused", "replaced by another bad update"])
def test_a_reached_slot_that_is_scaled_away_returns_with_the_version_that_wrote_its_data(world, is_replaced):
    pause_at(world, "db:broken", LOCAL, replicas=2)
    (reached,) = world.fresh("db")
    world.scale("db", 1)
    world.run_for(60)
    if is_replaced:
        world.update(mounting(LOCAL, image="db:typo"))
        world.run_for(120)

    world.broken.clear()
    world.scale("db", 3)
    world.run_for(60)
    assert images(world) == ["db:1", "db:1", "db:broken"]
    assert [task.slot for task in world.running("db") if task.spec_version == 2] == [reached.slot]

    world.update(mounting(LOCAL, image="db:3", replicas=3))
    world.settle()
    assert (images(world), world.service("db").removed_slots) == (["db:3"] * 3, {})


def test_a_drain_does_not_start_a_global_services_old_version_on_converted_data(world):
    pause_at(world, "db:broken", LOCAL, is_global=True)
    (reached,) = world.fresh("db")
    world.drain(reached.node_id)
    world.run_for(60)
    world.broken.clear()
    world.drain(reached.node_id, Availability.ACTIVE)
    world.run_for(120)
    assert images(world) == ["db:1", "db:1", "db:broken"]


@pytest.mark.parametrize("world", [7], indirect=True)
def test_why_advises_no_rollback_to_a_version_that_has_failed_too(world):
    def advice():
        return " ".join(explain_service(world.snapshot, world.service("db"), []).remedies)

    pause_at(world, "db:typo")
    assert "service rollback" in advice()
    world.missing.add("db:typo2")
    world.run(mounting(image="db:typo2"))
    assert "service rollback" not in advice()


def test_a_cluster_volume_that_only_the_working_version_mounts_is_in_use():
    world = ClusterVolumeWorld()
    world.missing.add("db:typo")
    world.run(mounting(cluster()))
    world.run(mounting(image="db:typo"))
    set_stopped(world, True)
    assert users_of_cluster_volume(world.snapshot, world.volume()) == [world.service("db")]


@pytest.mark.parametrize("mount", [LOCAL, cluster()], ids=["local", "cluster"])
def test_a_volume_move_pulls_the_image_that_will_run(mount):
    world = ClusterVolumeWorld()
    world.missing.add("db:typo")
    pause_at(world, "db:typo", mount)
    volume = record_for(world.snapshot, "pg", "n1")
    world.apply(move(world.snapshot, volume, to_node="n2", now=world.clock.now(), new_id=world.new_id).changes)
    assert world.operations()[-1].images == ("db:1",)
    assert [image for image, _ in arriving_images(world.snapshot, "n2")] == ["db:1"]
