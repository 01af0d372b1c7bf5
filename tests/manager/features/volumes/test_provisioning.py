"""New cluster volumes get a node, and tasks run there or say why they wait."""

from typing import Any

import pytest
from lib.managers.features import SIMULATE_STEPS, create_service, start_rollback, update_service
from lib.worlds.cluster_volume_world import PER_SLOT, ClusterVolumeWorld, cluster, with_pool
from lib.worlds.volume_world import LOCAL, START_FIRST, mounting, read_only
from msgspec.structs import replace

from pyswarm.manager.api.explain.preview import forecast
from pyswarm.manager.core.orchestrator.updates.rolling_update import revision_for
from pyswarm.manager.features.volumes import cluster_nodes
from pyswarm.manager.features.volumes.schedule import plan_schedule
from pyswarm.manager.features.volumes.sets import relocated, volume_set
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.model.spec import ReplicatedJob, ServiceMode
from pyswarm.proto.model.states import FailureAction
from pyswarm.proto.model.volumes import BackupPolicy, BackupTarget, ManagedVolume, OperationKind


def test_volumes_of_one_task_are_created_together_where_the_constraints_allow() -> None:
    world = ClusterVolumeWorld()
    world.run(mounting(cluster(), cluster("wal", "/wal"), on="n2"))
    (creation,) = world.operations()
    assert [each.name for each in creation.volumes] == ["pg", "wal"]
    assert world.nodes_of("db") == ["n2"]
    assert volume_set(world.snapshot, "wal", "n2") == ("pg", "wal")


def test_an_added_volume_joins_the_node_of_its_set() -> None:
    world = ClusterVolumeWorld()
    world.run(mounting(cluster(), on="n3"))
    world.run(mounting(cluster(), cluster("added", "/added")))
    assert world.nodes_of("db") == [world.volume("added").node_id] == ["n3"]


def test_replicas_are_spread_and_find_their_volumes_after_scaling() -> None:
    world = ClusterVolumeWorld()
    world.run(mounting(cluster(PER_SLOT), replicas=6))
    assert world.nodes_of("db") == ["n1", "n1", "n2", "n2", "n3", "n3"]
    before = {task.slot: task.node_id for task in world.running("db")}
    world.run(mounting(cluster(PER_SLOT), replicas=2))
    assert {task.slot for task in world.running("db")} == {1, 2}
    world.run(mounting(cluster(PER_SLOT), replicas=6))
    assert {task.slot: task.node_id for task in world.running("db")} == before
    assert len(world.operations()) == 6


def test_without_btrfs_progs_the_task_says_what_to_install() -> None:
    world = ClusterVolumeWorld(1, without_pool=("n1",))
    assert "Install btrfs-progs" in world.warnings(mounting(cluster()))[0]
    world.run(mounting(cluster()))
    assert "btrfs-progs" in world.wait_reason("db")
    assert "Install btrfs-progs" in world.why()
    world.apply([Update(with_pool(node)) for node in world.snapshot.nodes()])
    world.settle()
    assert world.nodes_of("db") == ["n1"]


def test_reserved_space_is_not_given_out_twice() -> None:
    world = ClusterVolumeWorld(2)
    world.available_bytes = {"n1": 1 << 30, "n2": 3 << 30}
    world.run(mounting(cluster(PER_SLOT, required_bytes="2G"), replicas=2))
    assert world.nodes_of("db") == ["n2"]
    assert "2GiB free" in world.wait_reason("db")


def test_nodes_are_not_compared_again_until_the_scheduler_has_room_for_the_task(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = ClusterVolumeWorld(1)
    world.run(mounting(name="busy", reserve_cpus=3))
    world.run(mounting(cluster(), reserve_cpus=3))
    assert "insufficient resources" in world.wait_reason("db")
    with monkeypatch.context() as patch:
        patch.setattr(cluster_nodes, "NodeTable", lambda _: pytest.fail("the node table was built"))
        world.wait(10)
    world.remove("busy")
    world.settle()
    assert world.nodes_of("db") == ["n1"]


def test_a_failed_creation_is_shown_and_retried_on_another_node() -> None:
    world = ClusterVolumeWorld()
    world.failing_nodes = {"n1"}
    world.run(mounting(cluster()))
    assert "could not be created: the disk is full" in world.wait_reason("db")
    world.wait(10)
    assert world.nodes_of("db") == ["n2"]


def test_updates_are_stop_first() -> None:
    world = ClusterVolumeWorld()
    for image in ("db:1", "db:2"):
        world.run(replace(mounting(cluster(), image=image), update_config=START_FIRST))
    assert [task.spec_version for task in world.running("db")] == [2]
    assert not world.has_overlapped


def test_a_job_waits_for_the_replica_whose_volume_it_reads() -> None:
    world = ClusterVolumeWorld()
    world.run(mounting(cluster(PER_SLOT), replicas=2))
    job = ServiceMode(replicated_job=ReplicatedJob(1, 1))
    world.run(replace(mounting(read_only(cluster("pg-2")), name="dump"), mode=job))
    assert "a task of service db uses it" in world.wait_reason("dump")
    world.run(mounting(cluster(PER_SLOT)))
    assert world.completed_on("dump") == [world.volume("pg-2").node_id]


def test_the_task_waits_for_its_lost_node_and_follows_a_failover() -> None:
    world = ClusterVolumeWorld()
    world.run(mounting(cluster()))
    world.kill("n1")
    world.change_volume(standby_node_id="n3")
    assert world.wait_reason("db") == "waits for node n1, which has cluster volume pg and is down"
    assert "pyswarm volume failover pg" in world.why()
    world.apply([Update(relocated(world.snapshot, world.volume(), "n3", now=world.clock.now()))])
    world.settle()
    assert world.nodes_of("db") == ["n3"]


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"conflict": "epoch 7"}, "in conflict: epoch 7"),
        ({"is_missing": True}, "is missing"),
        ({"pool_error": "read-only"}, "pool"),
        ({"options": {"availability": "pause"}}, "availability is pause"),
    ],
)
def test_no_new_task_starts_on_a_volume_that_is_not_available(fields: dict[str, Any], reason: str) -> None:
    world = ClusterVolumeWorld()
    world.run(mounting(cluster()))
    world.change_volume(**fields)
    world.fail(*world.running("db"))
    world.settle()
    assert reason in world.wait_reason("db")


def test_the_availability_drain_stops_the_task_until_it_is_lifted() -> None:
    world = ClusterVolumeWorld()
    world.run(mounting(cluster()))
    world.change_volume(options={"availability": "drain"})
    assert not world.running("db")
    world.change_volume(options={})
    assert world.nodes_of("db") == ["n1"]


@pytest.mark.parametrize("name", ["pg", PER_SLOT])
def test_a_local_volume_is_converted_on_its_node(name: str) -> None:
    world = ClusterVolumeWorld()
    world.run(mounting(replace(LOCAL, source=name), on="n3"))
    assert "is converted on node n3" in world.warnings(mounting(cluster(name)))[0]
    world.run(mounting(cluster(name)))
    assert world.nodes_of("db") == ["n3"]
    assert world.operations()[0].volumes[0].is_conversion
    assert not world.snapshot.count("location")


@pytest.mark.parametrize("name", ["pg", PER_SLOT])
def test_an_automatic_rollback_keeps_a_converted_volume(name: str) -> None:
    world = ClusterVolumeWorld()
    world.run(mounting(replace(LOCAL, source=name)))
    world.run(mounting(cluster(name, "/elsewhere")))
    rolled_back = start_rollback(world.snapshot, world.service("db"), now=world.clock.now(), why="").service
    world.apply([Update(rolled_back), Create(revision_for(world.snapshot, rolled_back))])
    world.settle()
    assert rolled_back.spec.task_template.container_spec.mounts == (cluster(name, LOCAL.target),)
    assert [task.spec_version for task in world.running("db")] == [rolled_back.spec_version]


def test_a_task_never_returns_to_the_outdated_directory() -> None:
    world = ClusterVolumeWorld()
    world.run(mounting(LOCAL))
    world.run(mounting(cluster()))
    rolled_back = replace(world.service("db"), spec=mounting(LOCAL), spec_version=3)
    world.apply([Update(rolled_back), Create(revision_for(world.snapshot, rolled_back))])
    world.settle()
    assert "is a cluster volume now" in world.wait_reason("db")


def test_backups_continue_after_the_automatic_rollback_of_a_failed_conversion() -> None:
    world = ClusterVolumeWorld()
    world.failing_nodes = {"n1"}
    world.run(mounting(LOCAL))
    volume = ManagedVolume("v1", name="pg", node_id="n1", node_name="n1", policy=BackupPolicy("offsite"))
    world.apply([Create(BackupTarget("offsite")), Create(volume)])
    spec = mounting(cluster())
    world.run(replace(spec, update_config=replace(spec.update_config, failure_action=FailureAction.ROLLBACK)))
    world.settle()
    assert world.nodes_of("db") == ["n1"]
    world.apply(plan_schedule(world.snapshot, now=world.clock.now() + 2 * 86_400, new_id=world.new_id).changes)
    assert world.operations()[-1].kind is OperationKind.BACKUP


def test_a_conversion_keeps_its_record_when_the_backup_labels_go() -> None:
    world, policy = ClusterVolumeWorld(), BackupPolicy("offsite", is_from_labels=True)
    world.run(mounting(LOCAL))
    world.apply([Create(ManagedVolume("v1", name="pg", node_id="n1", policy=policy))])
    world.update(mounting(cluster()))
    world.apply(plan_schedule(world.snapshot, now=world.clock.now(), new_id=world.new_id).changes)
    world.settle()
    assert (world.nodes_of("db"), world.volume().policy.target) == (["n1"], "offsite")


def test_a_plan_predicts_creations_and_moves() -> None:
    world, spec = ClusterVolumeWorld(), mounting(cluster(PER_SLOT), replicas=2)
    changes = create_service(world.snapshot, spec, new_id=lambda: "id").changes
    (preview,) = forecast(world.snapshot, changes, ["id"], now=world.clock.now(), steps=SIMULATE_STEPS)
    assert [start.node for start in preview.starts] == ["n1", "n2"]
    world.apply(changes)
    world.settle()
    changes = update_service(world.snapshot, "id", 0, mounting(cluster(PER_SLOT), replicas=2, on="n2")).changes
    (preview,) = forecast(world.snapshot, changes, ["id"], now=world.clock.now(), steps=SIMULATE_STEPS)
    assert [(start.instead_of, start.node) for start in preview.starts] == [("n1", "n2")]
