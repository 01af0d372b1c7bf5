"""The volumes of a service's last working version are still backed up, moved and created while an update is paused."""

import pytest
from lib.worlds.pool_world import PoolWorld, database
from lib.worlds.sync_world import SYNC, in_sync
from lib.worlds.volume_world import LOCAL, OperationWorld, mounting
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import IMAGE_PREFETCH
from pyswarm.common.specs.storage.backup_labels import DEFAULT_LABEL, OFF, TARGET_LABEL
from pyswarm.manager.core.dispatcher.volume_jobs import arriving_images
from pyswarm.manager.core.isolation import no_isolation
from pyswarm.manager.features.volumes.policies import policy_changes
from pyswarm.manager.features.volumes.requests import move
from pyswarm.manager.features.volumes.sets import refusal_of_destination, volume_set
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.spec import Mount, ServiceSpec, UpdateConfig, VolumeSpec, mounts_of
from pyswarm.proto.model.states import MountType, UpdateState
from pyswarm.proto.model.volumes import BackupTarget, ManagedVolume
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob

TYPO = "bd:2"
X, Y = (Mount(MountType.VOLUME, name * 2, f"/{name}", single_node=True) for name in "xy")


@pytest.fixture
def world() -> PoolWorld:
    world = PoolWorld()
    for node in list(world.snapshot.nodes()):
        features = (*node.description.features, IMAGE_PREFETCH, "single-node-volumes", "volume-seeds")
        world.apply([Update(replace(node, description=replace(node.description, features=features)))])
    return world


def cluster(*names: str, **options: str) -> tuple[Mount, ...]:
    return tuple(mounts_of(database(*names, **options).task_template))


def run(world: PoolWorld, spec: ServiceSpec) -> None:
    world.create(spec)
    world.until(lambda: world.running(spec.name))
    world.steps()


def pause(world: PoolWorld, spec: ServiceSpec) -> None:
    """Update to a spec with the image `TYPO`, and wait until the working version runs again."""
    world.missing.add(TYPO)
    world.update(spec)
    world.until(lambda: world.service(spec.name).update_status.state is UpdateState.PAUSED)
    world.steps(after_seconds=10)
    assert [version for version, _ in running(world, spec.name)] == [1]


def running(world: PoolWorld, name: str = "db") -> list[tuple[int, str]]:
    return sorted((task.spec_version, task.node_id) for task in world.running(name))


# -- cluster volumes


def test_a_volume_that_a_paused_update_drops_is_still_in_use(world: PoolWorld):
    run(world, mounting(*cluster("pg")))
    pause(world, mounting(image=TYPO))
    assert (world.status().state, list(world.status().services)) == ("in use", ["db"])


def test_a_volume_that_a_paused_update_drops_moves_with_its_set(world: PoolWorld):
    run(world, mounting(*cluster("pg", "wal")))
    pause(world, mounting(*cluster("pg"), image=TYPO))
    world.perform(move, to_node="n2")
    world.steps(after_seconds=10)
    assert (world.volume("wal").node_id, running(world)) == ("n2", [(1, "n2")])


def test_a_volume_that_replaces_another_does_not_join_its_set(world: PoolWorld):
    run(world, mounting(*cluster("pg")))
    pause(world, mounting(*cluster("new", standby="1m"), image=TYPO))
    assert volume_set(world.snapshot, "pg", "n1") == ("pg",)

    world.update(mounting(*cluster("new", standby="1m"), image="db:2", on="n3"))
    world.until(lambda: running(world) == [(3, "n3")])


def test_a_drain_moves_a_dropped_volume_to_a_node_that_can_run_the_working_version(world: PoolWorld):
    run(world, mounting(*cluster("pg"), constraints=("node.id!=n2",)))
    pause(world, mounting(image=TYPO))
    world.drain("n1")
    world.until(lambda: running(world) == [(1, "n3")])


def test_a_drain_waits_for_the_move_of_a_volume_that_only_the_working_version_mounts(world: PoolWorld):
    run(world, mounting(*cluster("pg")))
    pause(world, mounting(image=TYPO))
    (task,) = world.running("db")

    world.drain(task.node_id, timeout_seconds=300)
    world.step()  # the move begins
    world.clock.advance(400)
    world.round(not_after=world.now)
    assert world.snapshot.task(task.id).is_wanted


def test_a_cluster_volume_is_not_moved_to_a_node_that_only_the_paused_update_allows(world: PoolWorld):
    run(world, mounting(*cluster("pg"), on="n1"))
    pause(world, mounting(*cluster("pg"), image=TYPO, constraints=("node.id!=n3",)))
    with pytest.raises(FailedPrecondition, match="cannot run tasks of service db"):
        world.start(move, to_node="n2")


def test_a_volume_that_moved_for_an_update_returns_to_the_working_version_when_that_pauses(world: PoolWorld):
    run(world, mounting(*cluster("pg"), on="n1"))
    world.missing.add(TYPO)
    world.update(mounting(*cluster("pg"), image=TYPO, on="n2"))
    world.until(lambda: world.service("db").update_status.state is UpdateState.PAUSED)
    assert world.volume().node_id == "n2"
    world.until(lambda: running(world) == [(1, "n1")])


def test_a_replica_that_is_added_during_a_paused_update_gets_its_volume(world: PoolWorld):
    mounts = cluster("pg-{{.Task.Slot}}")
    mounts = (replace(mounts[0], target="/data"),)
    run(world, mounting(*mounts))
    pause(world, mounting(*mounts, image=TYPO))
    world.scale("db", 2)
    world.until(lambda: [version for version, _ in running(world)] == [1, 1])


def test_a_rollback_mounts_a_dropped_volume_again(world: PoolWorld):
    run(world, mounting(*cluster("pg")))
    pause(world, mounting(image=TYPO))
    world.update(mounting(*cluster("pg")))
    world.steps(after_seconds=10)
    assert world.status().state == "in use"


# -- images


@pytest.mark.parametrize("keeps_mount", [True, False])
def test_a_synchronous_standby_keeps_the_image_of_the_working_version(keeps_mount: bool):
    world = in_sync()
    pause(world, mounting(*(cluster("pg", **SYNC) if keeps_mount else ()), image=TYPO))
    (job,) = (job for job in world.jobs["n2"] if job.action == VolumeJob.SYNC)
    assert "db:1" in job.images
    assert "db:1" in [image for image, _ in arriving_images(world.snapshot, "n2")]


def test_a_move_pulls_the_image_of_the_working_version_while_a_canary_is_watched(world: PoolWorld):
    spec = mounting(replace(*cluster("pg-{{.Task.Slot}}"), target="/data"), replicas=2)
    run(world, spec)
    canary = UpdateConfig(canary=("1",), monitor_seconds=600)
    world.update(replace(mounting(*mounts_of(spec.task_template), image="db:2", replicas=2), update_config=canary))
    world.until(lambda: [version for version, _ in running(world)] == [1, 2])
    (held_back,) = (task for task in world.running("db") if task.spec_version == 1)
    assert "db:1" in world.operation(world.start(move, f"pg-{held_back.slot}", to_node="n3")).images


# -- `local` volumes


def test_a_volume_is_not_moved_to_a_node_that_cannot_run_the_working_version(world: PoolWorld):
    run(world, mounting(LOCAL, constraints=("node.id!=n2",)))
    pause(world, mounting(LOCAL, image=TYPO, constraints=("node.id!=n3",)))
    assert "cannot run service db" in refusal_of_destination(world.snapshot, ["pg"], "n1", "n2")
    assert not refusal_of_destination(world.snapshot, ["pg"], "n1", "n3")


def test_a_volume_may_move_to_the_node_for_which_a_paused_update_waits(world: PoolWorld):
    run(world, mounting(X, on="n1"))
    world.update(mounting(X, on="n2"))
    world.steps()
    world.steps(after_seconds=3600)
    assert world.service("db").update_status.state is UpdateState.PAUSED
    assert not refusal_of_destination(world.snapshot, ["xx"], "n1", "n2")


def test_a_service_that_a_paused_update_takes_out_of_a_group_still_moves_with_it(world: PoolWorld):
    run(world, mounting(X, name="a"))
    run(world, mounting(X, Y, name="b", constraints=("node.id!=n2",)))
    pause(world, mounting(name="b", image=TYPO))
    assert volume_set(world.snapshot, "xx", "n1") == ("xx", "yy")
    assert refusal_of_destination(world.snapshot, ["xx", "yy"], "n1", "n2")


def test_a_paused_update_does_not_undo_the_constraint_that_chose_a_copy_of_a_single_node_volume(world: PoolWorld):
    for node_id in ("n1", "n2"):
        run(world, mounting(replace(X, single_node=False), name=f"on-{node_id}", on=node_id))
    run(world, mounting(X, name="b", on="n2"))
    pause(world, mounting(name="b", image=TYPO))
    world.fail(world.running("b")[0])
    world.steps(after_seconds=10)
    assert running(world, "b") == [(1, "n2")]


# -- backups


OPTED_OUT = replace(LOCAL, volume=VolumeSpec(labels={DEFAULT_LABEL: OFF}))


@pytest.mark.parametrize("mounts", [(), (OPTED_OUT,)], ids=["without the mount", "opted out"])
def test_backups_end_only_when_the_update_that_ends_them_has_completed(mounts: tuple[Mount, ...]):
    def targets_after(spec: ServiceSpec) -> list[str]:
        world.run(spec)
        world.apply(policy_changes(world.snapshot, now=world.clock.now(), isolate=no_isolation).changes)
        return [volume.policy.target for volume in world.snapshot.all(ManagedVolume)]

    world = OperationWorld()
    world.missing.add(TYPO)
    world.apply([Create(BackupTarget("offsite", url="/backups", key="00" * 32))])
    assert targets_after(mounting(replace(LOCAL, volume=VolumeSpec(labels={TARGET_LABEL: "offsite"})))) == ["offsite"]
    assert targets_after(mounting(*mounts, image=TYPO)) == ["offsite"]
    assert [task.spec_version for task in world.running("db")] == [1]
    assert targets_after(mounting(*mounts, image="db:2")) == []
