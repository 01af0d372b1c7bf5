"""A volume's options cannot be removed, and `stack deploy` does not take a project away from its data."""

import pytest
from lib.managers.features import apply_stack
from lib.worlds.volume_world import BIND, LOCAL, NFS, PLUGIN, VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.manager.core.operations.services import update_service
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL
from pyswarm.proto.model.spec import UpdateConfig, VolumeSpec, mounts_of
from pyswarm.proto.model.states import FailureAction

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


@pytest.mark.parametrize("old", [FOLDER, NFS, PLUGIN])
def test_the_options_outlive_the_service(old):
    world = VolumeWorld()
    world.run(db(old))
    world.remove("db")
    world.run_for(60)
    with pytest.raises(FailedPrecondition, match="still has the driver or driver_opts"):
        apply_stack(world.snapshot, "shop", [db(LOCAL)], prune=False, new_id=world.new_id)
    with pytest.raises(FailedPrecondition, match="still has the driver or driver_opts"):
        world.create(db(LOCAL))
    world.create(db(old))


def test_a_stack_file_may_replace_a_project_only_with_the_volumes_of_its_folders():
    world, folder = VolumeWorld(), replace(LOCAL, source="shop_dir.data")
    world.run(mounting(folder, labels={STACK_LABEL: "shop", PROJECT_LABEL: "shop"}))
    with pytest.raises(FailedPrecondition, match=r"without its data.*shop_dir\.data"):
        apply_stack(world.snapshot, "shop", [db(BIND)], prune=False, new_id=world.new_id)
    with pytest.raises(FailedPrecondition, match="without its data"):
        world.update(db(BIND))
    world.update(db(folder))


def test_a_rollback_does_not_pretend_to_leave_storage_that_a_task_has_mounted():
    world = VolumeWorld()
    world.run(db(LOCAL))
    world.run(db(NFS))
    service = world.service("db")
    with pytest.raises(FailedPrecondition, match="volume pg cannot be removed"):
        update_service(world.snapshot, service.id, 0, service.spec, hooks=(), rollback=True)


@pytest.mark.parametrize("has_mounted", [True, False])
def test_a_failed_update_is_rolled_back_only_if_no_task_has_mounted_its_options(has_mounted):
    world, config = VolumeWorld(), UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_seconds=30)
    world.run(db(LOCAL))
    if has_mounted:
        world.crash_after["db:2"] = 5
    else:
        world.missing.add("db:2")
    world.update(replace(mounting(NFS, image="db:2", labels={STACK_LABEL: "shop"}), update_config=config))
    world.run_for(20)

    service = world.service("db")
    assert tuple(mounts_of(service.spec.task_template)) == (NFS if has_mounted else LOCAL,)
    assert ("volume pg cannot be removed" in service.update_status.message) == has_mounted
