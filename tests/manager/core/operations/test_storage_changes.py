"""A volume's options cannot be removed, since its nodes would go on using them."""

import pytest
from lib.managers.features import apply_stack
from lib.worlds.volume_world import LOCAL, NFS, PLUGIN, VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import VolumeSpec, mounts_of

FOLDER = replace(LOCAL, volume=VolumeSpec(options={"type": "none", "o": "bind", "device": "/mnt/old"}))
DISK = replace(LOCAL, volume=VolumeSpec(options={"type": "ext4", "device": "/dev/sdb"}))


def db(mount):
    return mounting(mount, labels={STACK_LABEL: "shop"})


@pytest.mark.parametrize("old", [FOLDER, DISK, NFS, PLUGIN])
@pytest.mark.parametrize("new", [LOCAL, replace(LOCAL, volume=VolumeSpec("local", labels={STACK_LABEL: "shop"}))])
def test_removing_the_options_is_refused(old, new):
    world = VolumeWorld()
    world.run(db(old))
    with pytest.raises(FailedPrecondition, match="volume pg cannot be removed"):
        apply_stack(world.snapshot, "shop", [db(new)], prune=False, new_id=world.new_id)
    with pytest.raises(FailedPrecondition, match="volume pg cannot be removed"):
        world.update(db(new))


@pytest.mark.parametrize("new", [replace(LOCAL, source="pg2"), NFS])
def test_another_name_or_other_options_are_accepted(new):
    world = VolumeWorld()
    world.run(db(FOLDER))
    world.run(db(new))
    assert tuple(mounts_of(world.service("db").spec.task_template)) == (new,)


def test_options_can_be_taken_back_only_until_their_update_has_completed():
    world = VolumeWorld()
    world.run(db(LOCAL))
    world.update(db(NFS))
    world.update(db(LOCAL))

    world.run(db(NFS))
    world.run_for(60)
    with pytest.raises(FailedPrecondition):
        world.update(db(LOCAL))
