"""Adoption, one-time steps, health and cluster images come out the same at every history limit."""

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.world import World

from pyswarm.cli.library.projects.steps import outdated_steps
from pyswarm.cli.records import TaskList
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.operations.cluster_images import needed_images
from pyswarm.manager.store.changes import Create
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.model.spec import ContainerSpec, Dependency, Mount, RestartPolicy
from pyswarm.proto.model.states import MountType, RestartCondition, StartCondition


@pytest.fixture(params=[0, 1, 5, -1])
def world(request):
    world = World()
    world.limit_history(request.param)
    return world


def update(world, spec):
    world.clock.advance(100)
    world.update(spec)
    world.settle()


# -- one-time steps

MIGRATION = a_service_spec(
    "migrate", restart=RestartPolicy(RestartCondition.NONE), depends_on=(Dependency("db", StartCondition.STARTED),)
)


def database(volume, release=1):
    mounts = (Mount(MountType.VOLUME, volume, "/data"),)
    return a_service_spec("db", container=ContainerSpec(f"registry.lab/db:{release}", mounts=mounts))


def migrate(world):
    world.create(MIGRATION)
    world.settle()
    world.clock.advance(10)
    world.end(*world.running("migrate"))
    world.settle()


def rerun_reason(world, planned):
    tasks = tuple(world.snapshot.tasks())
    listing = TaskList(tasks, {task.revision_id: world.snapshot.revision_of(task) for task in tasks}, {}, {})
    deployed = {service.spec.name: service for service in world.snapshot.services()}
    return outdated_steps(["migrate"], [planned, MIGRATION], deployed, listing).get("migrate")


@pytest.mark.parametrize(
    ("before", "after", "planned", "runs_again"),
    [
        pytest.param([], ["rows", "rows"], "rows", False, id="only new images"),
        pytest.param([], ["rows", "rows"], "new", True, id="a new volume"),
        pytest.param([], ["new", "new", "new"], "new", True, id="updates after an interrupted change of volume"),
        pytest.param([], ["new", "new"], "rows", True, id="back to the first volume"),
        pytest.param(["new"], ["new", "new"], "new", False, id="it ran on the new volume"),
    ],
)
def test_a_step_runs_again_if_its_database_got_another_volume(world, before, after, planned, runs_again):
    world.create(database("rows"))
    world.settle()
    for volume in before:
        update(world, database(volume))
    migrate(world)
    for release, volume in enumerate(after, start=2):
        update(world, database(volume, release))

    assert rerun_reason(world, database(planned)) == ("db has other data" if runs_again else None)


def test_a_failed_change_of_volume_does_not_make_a_step_run_again(world):
    world.create(database("rows"))
    migrate(world)
    world.missing.add("registry.lab/db:2")
    update(world, database("new", 2))
    assert rerun_reason(world, database("rows")) is None

    update(world, database("rows", 3))
    assert rerun_reason(world, database("rows", 3)) is None


# -- health


def health(world):
    return Assessor(world.snapshot, now=world.clock.now()).assess(world.service("web")).health


@pytest.mark.parametrize("replicas", [1, 2, 4])
def test_a_service_is_unstable_from_its_fourth_failure_until_the_first_is_15_minutes_old(world, replicas):
    world.create(a_service_spec(replicas=replicas))
    world.settle()
    reasons = []
    for number in range(4):
        failed = world.running("web")[number % replicas]
        world.fail(failed)
        world.run_for(120)
        reasons.append(health(world).reason)

    assert reasons == ["ready", "ready", "ready", "unstable"]
    assert (health(world).cause, health(world).task_id) == ("task: non-zero exit (1)", failed.id)
    world.run_for(15 * 60 - 4 * 120 + 1)
    assert health(world).reason == "ready"


# -- cluster images


def cluster_image(world, number):
    digest = "sha256:" + str(number) * 64
    image = ClusterImage(f"registry.lab/web:1@{digest}", name="registry.lab/web:1", digest=digest)
    world.apply([Create(image)])
    return image.id


def test_only_the_current_image_and_that_of_a_rollback_are_needed(world):
    images = [cluster_image(world, number) for number in range(4)]
    world.create(a_service_spec(image=images[0]))
    world.settle()
    for image in images[1:]:
        update(world, a_service_spec(image=image))

    assert {image.id for image in needed_images(world.snapshot)} == set(images[2:])


def test_the_last_working_image_is_needed_after_several_failed_updates(world):
    images = [cluster_image(world, number) for number in range(4)]
    world.missing.update(images[1:])
    world.create(a_service_spec(image=images[0]))
    world.settle()
    for image in images[1:]:
        update(world, a_service_spec(image=image))

    assert {image.id for image in needed_images(world.snapshot)} == {images[0], *images[2:]}
