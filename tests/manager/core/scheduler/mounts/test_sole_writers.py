"""The only writer of storage that other nodes reach is replaced once its old task is known to have stopped."""

from math import inf

import pytest
from lib.worlds.volume_world import (
    BIND,
    FAILS_OVER,
    LOCAL,
    NFS,
    PLUGIN,
    START_FIRST,
    VolumeWorld,
    exclusive,
    mounting,
    read_only,
)
from msgspec.structs import replace

from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.api.explain.node_loss import predict_loss
from pyswarm.manager.core.operations.dead_nodes import remove_if_dead
from pyswarm.manager.core.orchestrator.reaper import NODE_GONE_SECONDS
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.node_loss import Outcome
from pyswarm.proto.model.spec import Mount, ServiceSpec, VolumeSpec
from pyswarm.proto.model.states import MountType

PER_SLOT = replace(NFS, source="pg{{.Task.Slot}}", volume=VolumeSpec(options={"device": "nas:/pg{{.Task.Slot}}"}))


def cut_off_from_n1(spec: ServiceSpec) -> VolumeWorld:
    world = VolumeWorld()
    world.run(spec)
    assert "n1" in world.nodes_of("db")
    world.kill("n1")
    world.run_for(60)
    return world


@pytest.mark.parametrize("mount", [NFS, PLUGIN, BIND])
def test_a_partition_starts_no_second_writer_and_the_old_task_runs_on(mount: Mount):
    world = cut_off_from_n1(mounting(mount))
    assert "may still write it on node n1" in world.wait_reason("db")

    world.reconnect("n1")
    world.settle()
    assert [(task.node_id, task.attempt) for task in world.running("db")] == [("n1", 0)]


def test_a_replica_with_storage_of_its_own_waits_too():
    world = cut_off_from_n1(mounting(PER_SLOT, replicas=2))
    assert world.nodes_of("db") == ["n2"]


@pytest.mark.parametrize(
    "spec",
    [
        mounting(NFS, replicas=2),
        mounting(read_only(NFS)),
        mounting(NFS, labels=FAILS_OVER),
        replace(mounting(NFS), update_config=START_FIRST),
        mounting(Mount(MountType.BIND, "/var/run/docker.sock", "/var/run/docker.sock")),
        mounting(),
    ],
    ids=["replicas that share it", "a reader", "always", "start-first", "a socket", "no mount"],
)
def test_other_services_fail_over_at_once(spec: ServiceSpec):
    world = cut_off_from_n1(spec)
    assert len(world.nodes_of("db")) == spec.replicas_max


def test_another_service_that_shares_the_storage_does_not_wait():
    world = cut_off_from_n1(mounting(NFS))
    world.create(mounting(NFS, name="web"))
    world.run_for(60)
    assert world.nodes_of("web")


@pytest.mark.parametrize("change", ["drain", "update"])
def test_a_node_that_is_cut_off_while_it_stops_the_old_task_gets_no_second_writer(change: str):
    world = VolumeWorld()
    world.run(mounting(NFS))
    world.hung.add(world.running("db")[0].id)
    if change == "drain":
        world.drain("n1", timeout_seconds=300)
    else:
        world.update(mounting(NFS, image="db:2", on="n2"))
    world.run_for(600)

    world.kill("n1")
    world.run_for(600)
    assert not world.nodes_of("db")
    remedies = " ".join(explain_service(world.snapshot, world.service("db"), []).remedies)
    assert "Node n1 is down, but may still write" in remedies
    assert "--failover always db" in remedies

    world.boot("n1")
    world.settle()
    assert (world.nodes_of("db"), world.has_overlapped) == (["n2"], False)


@pytest.mark.parametrize("mount", [NFS, exclusive(NFS)])
def test_no_silence_is_long_enough_and_the_node_is_not_removed_automatically(mount: Mount):
    world = cut_off_from_n1(mounting(mount))
    cluster = world.snapshot.cluster
    assert cluster is not None
    world.apply([Update(replace(cluster, spec=replace(cluster.spec, remove_down_nodes_after_seconds=600)))])

    world.run_for(2 * NODE_GONE_SECONDS)
    world.apply(remove_if_dead(world.snapshot, "n1", voters=(), leader_since=-inf, now=world.clock.now()).changes)
    world.settle()
    assert not world.nodes_of("db")

    world.remove_node("n1")
    world.settle()
    assert world.nodes_of("db") == ["n2"]


@pytest.mark.parametrize("how", ["scaled", "removed"])
def test_a_replica_that_was_taken_away_and_comes_back_still_waits(how: str):
    world = cut_off_from_n1(mounting(NFS))
    if how == "scaled":
        world.scale("db", 0)
        world.run_for(2 * NODE_GONE_SECONDS)
        world.scale("db", 1)
    else:
        world.remove("db")
        world.run_for(60)
        world.create(mounting(NFS))
    world.run_for(60)
    assert not world.nodes_of("db")


def test_why_names_the_key_last_and_the_key_ends_the_wait():
    world = cut_off_from_n1(mounting(NFS))
    first, last = explain_service(world.snapshot, world.service("db"), []).remedies
    assert "Bring it back" in first
    assert "--failover always db" in last

    world.update(mounting(NFS, labels=FAILS_OVER))
    world.run_for(5)
    assert world.nodes_of("db") == ["n2"]


def test_a_task_whose_volume_is_on_the_lost_node_is_not_advised_to_remove_that():
    world = cut_off_from_n1(mounting(replace(LOCAL, source="own", target="/own"), NFS))
    assert "which has its volumes and is down" in world.wait_reason("db")


@pytest.mark.parametrize("mount", [NFS, BIND, LOCAL])
def test_the_prediction_of_a_loss_says_that_it_stays_down_and_names_the_key(mount: Mount):
    world = VolumeWorld()
    world.run(mounting(mount))
    (impact,) = predict_loss(world.snapshot, ["n1"], now=world.clock.now()).services
    assert impact.outcome == Outcome.STAYS_DOWN
    assert "`deploy.failover: always`" in impact.remedies[-1]
