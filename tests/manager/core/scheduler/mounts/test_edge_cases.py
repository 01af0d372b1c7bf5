"""Volume placement where the data's definition, its service's mode or its node's condition is unusual."""

import pytest
from lib.worlds.node_conditions import with_conditions
from lib.worlds.volume_world import LOCAL, NFS, PLUGIN, VolumeWorld, exclusive, mounting, read_only
from msgspec.structs import replace

from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.conditions import DAEMON_UNRESPONSIVE, MEMORY_PRESSURE
from pyswarm.proto.model.spec import Mount, ReplicatedJob, VolumeSpec

BOUND = replace(LOCAL, volume=VolumeSpec(options={"type": "none", "o": "bind", "device": "/srv/pg"}))


def set_condition(world: VolumeWorld, node_id: str, type: str) -> None:
    world.apply([Update(with_conditions(world.snapshot.node(node_id), type))])


def backup_nodes(world: VolumeWorld, **options) -> list[str]:
    world.run(mounting(read_only(LOCAL), name="backup", job=ReplicatedJob(), **options))
    return [task.node_id for task in world.tasks("backup")]


@pytest.mark.parametrize("mount", [NFS, PLUGIN, BOUND], ids=["nfs", "plugin", "bind"])
def test_a_job_that_gives_only_the_name_runs_where_the_volume_is_defined(mount: Mount) -> None:
    world = VolumeWorld()
    world.run(mounting(mount, on="n2"))
    assert backup_nodes(world) == ["n2"]


def test_a_job_finds_the_data_of_a_removed_global_service_that_ran_on_one_node() -> None:
    world = VolumeWorld()
    world.run(mounting(LOCAL, on="n2", is_global=True))
    world.remove("db")
    world.settle()
    assert backup_nodes(world) == ["n2"]


def test_a_task_whose_volume_has_no_data_yet_leaves_a_hung_node() -> None:
    world = VolumeWorld()
    world.dead.add("n1")
    world.create(mounting(LOCAL))
    world.rounds(3)
    assert [task.node_id for task in world.tasks("db")] == ["n1"]
    set_condition(world, "n1", DAEMON_UNRESPONSIVE)
    world.settle()
    assert world.nodes_of("db") == ["n2"]


def test_a_job_whose_data_is_on_a_hung_node_stays_there() -> None:
    world = VolumeWorld()
    world.run(mounting(LOCAL, on="n2"))
    world.dead.add("n2")
    world.create(mounting(read_only(LOCAL), name="backup", job=ReplicatedJob()))
    world.rounds(3)
    set_condition(world, "n2", DAEMON_UNRESPONSIVE)
    world.settle()
    assert [task.node_id for task in world.tasks("backup")] == ["n2"]


def test_a_job_that_waits_for_its_data_starts_when_the_degraded_node_has_capacity() -> None:
    world = VolumeWorld()
    world.run(mounting(LOCAL, on="n2"))
    cpus = world.snapshot.node("n2").description.resources.nano_cpus / 1e9
    world.run(mounting(name="hog", on="n2", reserve_cpus=cpus))
    set_condition(world, "n2", MEMORY_PRESSURE)
    assert backup_nodes(world, reserve_cpus=1) == [""]
    world.remove("hog")
    world.settle()
    assert [task.node_id for task in world.tasks("backup")] == ["n2"]


def test_an_exclusive_volume_named_after_the_service_id_has_one_writer() -> None:
    world = VolumeWorld()
    world.run(mounting(exclusive(replace(PLUGIN, source="pg-{{.Service.ID}}")), replicas=3))
    assert (len(world.nodes_of("db")), world.has_overlapped) == (1, False)
