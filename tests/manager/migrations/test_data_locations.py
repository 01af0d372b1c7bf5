"""The locations of volumes are derived from the records and tasks of formats 1 to 6."""

import pytest
from lib.worlds.volume_world import LOCAL, VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.core.dispatcher.assignments import assignments_of, difference
from pyswarm.manager.store.changes import Create, Delete, Update
from pyswarm.manager.store.formats import PREVIOUS_FORMAT
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.objects import VolumeHome


@pytest.fixture
def world() -> VolumeWorld:
    return VolumeWorld()


def as_in_format_6(world: VolumeWorld, *homes: VolumeHome) -> None:
    assert world.snapshot.cluster is not None
    world.apply([Delete("location", location.id) for location in world.snapshot.all(DataLocation)])
    world.apply([Update(replace(world.snapshot.cluster, has_data_locations=False)), *map(Create, homes)])


def home(slot: int, node_id: str) -> VolumeHome:
    return VolumeHome(f"db.{slot}", node_id=node_id, hostname=node_id, volumes=("pg",), written_volumes=("pg",))


def test_the_upgrade_restarts_nothing_and_deletes_the_old_records(world: VolumeWorld):
    world.run(mounting(LOCAL, replicas=2))
    world.apply([Update(replace(world.snapshot.cluster, format=PREVIOUS_FORMAT))])
    assigned = assignments_of(world.snapshot, "n1")
    as_in_format_6(world, home(1, "n1"), home(2, "n2"))

    world.migrate()
    world.settle()
    assert not difference(assigned, assignments_of(world.snapshot, "n1"))
    assert (world.snapshot.count("location"), world.snapshot.count("home")) == (2, 0)


def test_the_migration_itself_records_a_running_task_as_a_user_of_its_copy(world: VolumeWorld):
    world.run(mounting(LOCAL))
    (task,) = world.running("db")
    as_in_format_6(world, home(1, task.node_id))

    world.migrate()
    (location,) = world.snapshot.all(DataLocation)
    assert [use.task_id for use in location.tasks] == [task.id]


def test_the_user_chooses_if_the_copy_that_was_written_last_is_unknown(world: VolumeWorld):
    as_in_format_6(world, home(1, "n1"), home(2, "n2"))
    world.migrate()

    world.run(mounting(LOCAL))
    assert world.wait_reason("db").startswith("volume pg has different data on nodes n1 and n2")
    assert "node.id==ID" in explain_service(world.snapshot, world.service("db"), ()).remedies[0]

    world.run(mounting(LOCAL, on="n2"))
    world.run(mounting(LOCAL, image="db:2"))
    assert world.nodes_of("db") == ["n2"]


def test_as_many_replicas_as_before_return_to_their_own_copies(world: VolumeWorld):
    as_in_format_6(world, home(1, "n2"), home(2, "n3"))
    world.migrate()
    world.run(mounting(LOCAL, replicas=2))
    assert [task.node_id for task in world.running("db")] == ["n2", "n3"]


def test_records_that_an_interrupted_leader_of_the_previous_release_has_left_are_corrected(world: VolumeWorld):
    world.run(mounting(LOCAL, on="n1"))
    (outdated,) = world.snapshot.all(DataLocation)
    world.remove("db")
    world.settle()
    as_in_format_6(world, home(1, "n3"))
    world.apply([Create(replace(outdated, version=0))])

    world.migrate()
    assert [location.node_id for location in world.snapshot.all(DataLocation)] == ["n3"]
