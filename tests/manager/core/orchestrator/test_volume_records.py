"""Each copy of a volume is on record before a task can write it, whatever becomes of tasks, slots and services."""

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.volume_world import BIND, LOCAL, VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.spec import Mount

OTHER = replace(LOCAL, source="other")


@pytest.fixture(params=[0, 5], ids="history {}".format)
def world(request: pytest.FixtureRequest) -> VolumeWorld:
    world = VolumeWorld()
    cluster = world.snapshot.cluster
    assert cluster is not None
    world.apply([Update(replace(cluster, spec=replace(cluster.spec, task_history_retention_limit=request.param)))])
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


@pytest.mark.parametrize("mount", [LOCAL, BIND], ids=["volume", "host path"])
def test_a_task_that_fails_its_first_health_checks_is_retried_on_what_it_wrote(world: VolumeWorld, mount: Mount):
    world.unwell.add("db:1")
    world.run(mounting(mount))
    crowd(world, "n1")

    world.fail(world.fresh("db")[0])
    world.unwell.clear()
    world.settle()
    assert world.nodes_of("db") == ["n1"]
