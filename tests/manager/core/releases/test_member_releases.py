"""A release of a clustered program, whose members the managers update one at a time."""

import pytest
from lib.worlds.release_world import LABELS, ReleaseWorld
from lib.worlds.volume_world import LOCAL, VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.objects import PROJECT_LABEL
from pyswarm.proto.model.spec import ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import FailureAction

NAMES = ("shop_a", "shop_b", "shop_c")


class MemberWorld(ReleaseWorld, VolumeWorld):
    pass


def members(image: str) -> list[ServiceSpec]:
    """The first member to be updated comes last, so that the order of the file cannot name it by chance."""
    specs = (mounting(replace(LOCAL, source=f"{n}_data", single_node=True), name=n, image=image) for n in NAMES[::-1])
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK)
    return [replace(spec, labels={**LABELS, PROJECT_LABEL: "shop"}, update_config=update) for spec in specs]


@pytest.fixture
def world() -> MemberWorld:
    world = MemberWorld()
    for node in list(world.snapshot.nodes()):
        description = replace(node.description, features=(*node.description.features, "single-node-volumes"))
        world.apply([Update(replace(node, description=description))])
    assert world.up(members("etcd:1")).phase == "succeeded"
    world.run_for(100)
    world.broken = {"etcd:2"}
    return world


def test_the_failure_names_the_member_that_has_failed(world: MemberWorld) -> None:
    status = world.up(members("etcd:2"))
    assert (status.phase, status.failure.service) == ("undone", "shop_a")
    assert [len(world.running(name)) for name in NAMES] == [1, 1, 1]
    assert [len(world.tasks(name)) for name in NAMES[1:]] == [1, 1], "the others were never stopped"


def test_an_undo_does_not_claim_that_all_run_while_a_member_stays_dead(world: MemberWorld) -> None:
    world.broken.add("etcd:1")
    status = world.up(members("etcd:2"))
    assert status.phase == "failed"
    assert "shop_a fails in it too" in status.note
