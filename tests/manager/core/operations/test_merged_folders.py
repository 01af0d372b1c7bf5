"""What the managers contribute to merged folders: the order of their deploys, and a rollback target with the volume."""

from lib.managers.features import apply_stack, rollback_stack, update_service
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.specs.storage.image_mounts import with_converted_copies
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.model.states import MountType

OLD, NEW = (f"shop_files:latest@sha256:{digit * 64}" for digit in "12")


def merging(image, **fields):
    return Mount(MountType.VOLUME, "shop_dir", "/app", merge_image=image, **fields)


def spec_with(mount, env=()):
    spec = a_service_spec("shop_web", labels={STACK_LABEL: "shop"})
    container = replace(spec.task_template.container_spec, mounts=(mount,), env=env)
    return replace(spec, task_template=replace(spec.task_template, container_spec=container))


def deploy(world, spec):
    world.clock.advance(10)
    world.apply(apply_stack(world.snapshot, "shop", [spec], prune=False, new_id=world.new_id)[0].changes)
    return latest_revision(world)


def roll_back(world):
    world.clock.advance(10)
    world.apply(rollback_stack(world.snapshot, "shop", new_id=world.new_id)[0].changes)
    return latest_revision(world)


def latest_revision(world):
    return world.snapshot.revisions_of_service(world.snapshot.service_by_name("shop_web").id)[-1]


def test_only_other_files_make_a_services_merge_the_latest():
    world = World()
    first = deploy(world, spec_with(merging(OLD)))
    assert first.created_at > 0
    for value in "12":
        assert deploy(world, spec_with(merging(OLD), env=(f"A={value}",))).merge_images_since == first.created_at
    assert not deploy(world, spec_with(merging(NEW))).merge_images_since
    assert not roll_back(world).merge_images_since


def test_a_rollback_keeps_the_volume_into_which_a_private_copy_was_converted():
    world, converted = World(), merging(OLD, merge_path="/src")
    deploy(world, spec_with(Mount(MountType.IMAGE, OLD, "/app", subpath="src", writable=True)))
    service = world.snapshot.service_by_name("shop_web")
    spec = with_converted_copies(service.spec, [converted])
    world.apply(update_service(world.snapshot, service.id, service.version, spec).changes)
    deploy(world, spec_with(merging(NEW)))

    assert roll_back(world).task_template.container_spec.mounts == (converted,)
