"""Dropping a volume's seed image restarts nothing, keeps the rollback target, and frees the image."""

import pytest
from lib.managers.features import apply_stack
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import TASK_FEATURES
from pyswarm.manager.core.operations.cluster_images import _images_in_use
from pyswarm.manager.core.releases.history import rollback_target
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.releases import Release
from pyswarm.proto.model.spec import Mount, ReplicatedJob, RestartPolicy, ServiceSpec
from pyswarm.proto.model.states import MountType, RestartCondition, UpdateState


@pytest.fixture
def world() -> World:
    world = World(nodes=1)
    (node,) = world.snapshot.nodes()
    world.apply([Update(replace(node, description=replace(node.description, features=TASK_FEATURES)))])
    return world


def deploy(
    world: World, *, files: str, seed: str, job: ReplicatedJob | None = None, restarts: bool = True
) -> ServiceSpec:
    spec = a_service_spec("shop_db", labels={STACK_LABEL: "shop"}, job=job)
    mounts = (Mount(MountType.IMAGE, files, "/app"), Mount(MountType.VOLUME, "shop_data", "/data", seed_image=seed))
    container = replace(spec.task_template.container_spec, mounts=mounts)
    policy = RestartPolicy(condition=RestartCondition.ANY if restarts else RestartCondition.NONE)
    spec = replace(spec, task_template=replace(spec.task_template, container_spec=container, restart_policy=policy))
    world.apply(apply_stack(world.snapshot, "shop", [spec], prune=False, new_id=world.new_id)[0].changes)
    world.settle()
    return spec


def test_only_a_mounted_image_rolls_the_service(world: World) -> None:
    first = deploy(world, files="files:1", seed="seed:1")
    (first_task,) = world.running("shop_db")
    deploy(world, files="files:2", seed="seed:1")
    (second_task,) = world.running("shop_db")
    assert second_task.id != first_task.id
    assert "seed:1" in _images_in_use(world.snapshot, with_rollbacks=True)

    deploy(world, files="files:2", seed="")
    assert [task.id for task in world.running("shop_db")] == [second_task.id]
    stack, previous = world.snapshot.stack("shop"), world.service("shop_db").previous_spec
    assert stack is not None
    assert previous is not None
    assert world.snapshot.find(Release, f"shop/{rollback_target(world.snapshot, stack)}").services == (first,)
    assert previous.task_template.container_spec == first.task_template.container_spec
    assert _images_in_use(world.snapshot, with_rollbacks=True).keys() & {"files:1", "seed:1"} == {"files:1"}


def test_a_job_does_not_run_again(world: World) -> None:
    deploy(world, files="files:1", seed="seed:1", job=ReplicatedJob(1, 1))
    (task,) = world.tasks("shop_db")
    deploy(world, files="files:1", seed="", job=ReplicatedJob(1, 1))
    assert [(other.id, other.desired_state) for other in world.tasks("shop_db")] == [(task.id, task.desired_state)]


@pytest.mark.parametrize("completes_first", [True, False])
def test_a_completed_task_does_not_run_again(world: World, completes_first: bool) -> None:
    deploy(world, files="files:1", seed="seed:1", restarts=False)
    (task,) = world.running("shop_db")
    if completes_first:
        world.end(task)
        world.settle()
    deploy(world, files="files:1", seed="", restarts=False)
    if not completes_first:
        world.end(*world.running("shop_db"))
        world.settle()
    service = world.service("shop_db")
    assert [(other.id, other.spec_version) for other in world.tasks("shop_db")] == [(task.id, service.spec_version)]
    assert service.update_status.state in (UpdateState.UNSET, UpdateState.COMPLETED)

    deploy(world, files="files:2", seed="", restarts=False)
    assert len(world.running("shop_db")) == 1
