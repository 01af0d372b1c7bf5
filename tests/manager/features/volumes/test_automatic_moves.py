"""Drains, rebalancing and changed constraints move cluster volumes, and their nodes are not dropped."""

from itertools import pairwise

import pytest
from lib.worlds.cluster_volume_world import PER_SLOT, ClusterVolumeWorld, cluster
from lib.worlds.volume_world import LOCAL, mounting
from msgspec.structs import replace

from pyswarm.manager.core.operations.dead_nodes import remove_if_dead
from pyswarm.manager.core.operations.nodes import remove_node
from pyswarm.manager.core.orchestrator.moves.drain import request_drain
from pyswarm.manager.core.orchestrator.moves.rebalance import rebalance
from pyswarm.manager.features.volumes.sets import refusal_of_destination
from pyswarm.manager.store.changes import Update
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.spec import MoveConfig


@pytest.fixture
def world() -> ClusterVolumeWorld:
    world = ClusterVolumeWorld()
    world.run(mounting(cluster()))
    assert world.nodes_of("db") == ["n1"]
    return world


def crowded() -> ClusterVolumeWorld:
    world = ClusterVolumeWorld()
    world.run(mounting(cluster(PER_SLOT), replicas=3, on="n1"))
    world.run(replace(mounting(cluster(PER_SLOT), replicas=3), move_config=MoveConfig(rebalances=True)))
    return world


def test_a_drain_keeps_the_task_running_while_the_volume_is_copied_to_the_standby(world: ClusterVolumeWorld) -> None:
    world.change_volume(standby_node_id="n3")
    world.is_copy_slow = True
    world.drain("n1", timeout_seconds=10)
    world.wait(60)
    assert world.nodes_of("db") == ["n1"]
    assert "is being moved to node n3" in world.why()
    world.is_copy_slow = False
    world.settle()
    assert world.nodes_of("db") == ["n3"]
    assert not world.has_overlapped


def test_the_time_of_a_failed_copy_does_not_count_against_the_drain(world: ClusterVolumeWorld) -> None:
    world.is_copy_slow = True
    world.drain("n1", timeout_seconds=20)
    world.wait(60)
    world.failing_nodes = {"n2"}
    world.wait(30)
    assert world.nodes_of("db") == ["n1"]
    assert [move.destination_node_id for move in world.operations()[1:]] == ["n2", "n3"]


def test_a_node_that_must_leave_now_stops_the_task_and_the_copy_finishes_later(world: ClusterVolumeWorld) -> None:
    world.is_copy_slow = True
    for seconds in (10, 0):
        world.apply(request_drain(world.snapshot, "n1", seconds=seconds, now=world.clock.now()).changes)
        world.wait(15)
    assert "is being moved" in world.wait_reason("db")
    world.is_copy_slow = False
    world.settle()
    assert world.nodes_of("db") == ["n2"]


def test_a_drain_without_a_destination_stops_the_task_at_its_timeout(world: ClusterVolumeWorld) -> None:
    world.run(mounting(cluster(), on="n1"))
    world.drain("n1", timeout_seconds=30)
    world.wait(20)
    assert world.nodes_of("db") == ["n1"]
    assert "no node can take it: node n2 cannot run tasks of service db" in world.why()
    world.settle()
    assert "has cluster volume pg and is drained" in world.wait_reason("db")


def test_a_drain_moves_unused_volumes_and_backs_off_after_failures(world: ClusterVolumeWorld) -> None:
    world.remove("db")
    world.failing_nodes = {"n2", "n3"}
    world.drain("n1")
    world.wait(60)
    pauses = [b.created_at - a.phase_since for a, b in pairwise(world.operations()[1:])]
    assert all(pause >= least for pause, least in zip(pauses, (5, 10, 20), strict=True))
    world.failing_nodes = set()
    world.wait(60)
    assert world.volume().node_id == "n2"


def test_a_drain_disrupts_one_replica_at_a_time() -> None:
    world, running = crowded(), []
    world.after_round.append(lambda each: running.append(len(each.running("db"))))
    world.drain("n1", timeout_seconds=300)
    world.settle()
    assert world.nodes_of("db") == ["n2", "n2", "n3"]
    assert min(running) == 2


def test_new_constraints_stop_the_task_only_when_its_volume_can_follow(world: ClusterVolumeWorld) -> None:
    world.run(mounting(cluster(), on="typo"))
    assert world.nodes_of("db") == ["n1"]
    assert "cluster volume pg must first move" in world.service("db").update_status.message
    world.run(mounting(cluster(), on="n3"))
    assert world.nodes_of("db") == ["n3"]
    assert world.operations()[-1].reason == "placement"


@pytest.mark.long
@pytest.mark.parametrize(("failing", "nodes"), [(set(), ["n1", "n2", "n3"]), ({"n2", "n3"}, ["n1"] * 3)])
def test_volumes_are_rebalanced_only_on_request_and_once(failing: set[str], nodes: list[str]) -> None:
    world = crowded()
    world.wait(30)
    assert world.nodes_of("db") == ["n1"] * 3
    world.failing_nodes = failing
    world.apply(rebalance(world.snapshot, [world.service("db")], now=world.clock.now())[0].changes)
    world.wait(30)
    assert world.nodes_of("db") == nodes
    assert [move.reason for move in world.operations()[3:]] == ["rebalance"] * 2
    assert not any(task.move for task in world.running("db"))


def test_a_cluster_volume_stays_with_the_local_volume_of_its_task(world: ClusterVolumeWorld) -> None:
    world.run(mounting(cluster(), replace(LOCAL, source="logs", target="/logs")))
    assert "lacks the `local` volume logs" in refusal_of_destination(world.snapshot, ["pg"], "n1", "n2")
    world.drain("n1")
    world.settle()
    world.relocate("logs", "n1", "n3")
    world.settle()
    assert world.nodes_of("db") == ["n3"]


def test_the_node_of_a_volume_is_removed_only_by_force(world: ClusterVolumeWorld) -> None:
    stored = world.snapshot.cluster
    assert stored is not None
    world.apply([Update(replace(stored, spec=replace(stored.spec, remove_down_nodes_after_seconds=10)))])
    world.kill("n1")
    later = world.clock.now() + 100
    assert "it has cluster volume pg" in remove_if_dead(world.snapshot, "n1", voters=(), leader_since=0, now=later).why
    with pytest.raises(FailedPrecondition, match="it has cluster volume pg"):
        remove_node(world.snapshot, "n1", force=False, now=later)
    world.remove_node("n1")
    world.settle()
    assert "was removed from the cluster" in world.wait_reason("db")


def test_the_volumes_of_a_removed_service_stay_together_through_a_drain() -> None:
    world, spec = ClusterVolumeWorld(), mounting(cluster(), cluster("wal", "/wal"))
    world.run(spec)
    world.remove("db")
    world.settle()
    world.failing_nodes = {"n2"}
    world.drain("n1")
    world.wait(20)
    assert {len(operation.volumes) for operation in world.operations()} == {2}
    world.run(spec)
    assert world.nodes_of("db") == ["n3"]


def test_a_volume_that_is_mounted_alone_leaves_its_former_set() -> None:
    world = ClusterVolumeWorld()
    world.run(mounting(cluster(), cluster("wal", "/wal")))
    world.run(mounting(cluster(), on="n2"))
    assert (world.volume().node_id, world.volume("wal").node_id) == ("n2", "n1")
    world.remove("db")
    world.settle()
    with pytest.raises(FailedPrecondition, match="are on nodes n2 and n1"):
        world.run(mounting(cluster(), cluster("wal", "/wal")))
