"""The locations of an earlier format are derived while older managers remain, and stored after the upgrade."""

import pytest
from lib.scale.sessions import leader_of
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_node
from lib.worlds.volume_world import LOCAL, VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.core.dispatcher.assignments import assignments_of, difference
from pyswarm.manager.core.leader.offload import run_inline
from pyswarm.manager.core.leader.upgrade import plan_location_upgrade, store_data_locations
from pyswarm.manager.core.legacy.volumes import are_locations_stored
from pyswarm.manager.store.formats import FORMAT
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.objects import VolumeHome

before_and_after_upgrade = pytest.mark.parametrize("is_upgraded", [False, True], ids=["mixed", "upgraded"])


@pytest.fixture
def world() -> VolumeWorld:
    world = VolumeWorld()
    world.set_format(6)
    return world


def test_only_what_an_older_leader_reads_is_written_and_the_upgrade_restarts_nothing(world: VolumeWorld):
    world.run(mounting(LOCAL, replicas=2))
    homes = [(home.id, home.node_id, home.written_volumes) for home in world.snapshot.all(VolumeHome)]
    assert homes == [("db.1", "n1", ("pg",)), ("db.2", "n2", ("pg",))]
    assert not world.snapshot.count("location")

    assigned = assignments_of(world.snapshot, "n1")
    world.upgrade()
    world.settle()
    assert not difference(assigned, assignments_of(world.snapshot, "n1"))


@before_and_after_upgrade
def test_the_user_chooses_if_the_copy_that_was_written_last_is_unknown(world: VolumeWorld, is_upgraded: bool):
    world.run(mounting(LOCAL, replicas=2))
    world.remove("db")
    world.settle()
    if is_upgraded:
        world.upgrade()

    world.run(mounting(LOCAL))
    assert world.wait_reason("db").startswith("volume pg has different data on nodes n1 and n2")
    assert "node.id==ID" in explain_service(world.snapshot, world.service("db"), ()).remedies[0]

    world.run(mounting(LOCAL, on="n2"))
    world.run(mounting(LOCAL, image="db:2"))
    assert world.nodes_of("db") == ["n2"]


@before_and_after_upgrade
def test_as_many_replicas_as_before_return_to_their_own_copies(world: VolumeWorld, is_upgraded: bool):
    world.run(mounting(LOCAL, replicas=2, constraints=("node.id!=n1",)))
    world.remove("db")
    world.settle()
    if is_upgraded:
        world.upgrade()
    world.run(mounting(LOCAL, replicas=2))
    assert [task.node_id for task in world.running("db")] == ["n2", "n3"]


def test_a_conversion_that_a_new_leader_continues_includes_a_later_move(world: VolumeWorld):
    world.run(mounting(LOCAL))
    world.run(mounting(LOCAL, replicas=0))
    world.set_format(FORMAT)
    world.apply(plan_location_upgrade(world.snapshot).changes[:1])
    world.relocate("pg", "n1", "n3")

    world.upgrade()
    assert [location.node_id for location in world.snapshot.all(DataLocation)] == ["n3"]
    world.run(mounting(LOCAL))
    assert world.nodes_of("db") == ["n3"]


@on_a_virtual_clock
async def test_the_leader_converts_more_records_than_fit_one_write():
    homes = [VolumeHome(f"db{n}.1", node_id="n1", volumes=(f"pg{n}",)) for n in range(450)]
    async with leader_of([replace(a_cluster(), format=FORMAT), a_node("n1"), *homes]) as leader:
        await store_data_locations(leader.store, leader.writer, run_inline)
        snapshot = leader.store.view
    assert (are_locations_stored(snapshot), snapshot.count("location"), snapshot.count("home")) == (True, 450, 0)
