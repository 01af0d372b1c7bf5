"""Partial, failed and concurrent deploys leave a stack's rollback target intact."""

import pytest
from lib.managers.features import apply_stack, rollback_stack, update_service
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.specs.content_policy import ContentPolicy
from pyswarm.manager.core.operations.cluster_images import _images_in_use
from pyswarm.manager.core.operations.stack_history import check_unchanged_since
from pyswarm.manager.core.operations.stacks import DeployOptions
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, OutOfSequence
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import FileTarget, SecretReference, SecretSpec

LABELS = {STACK_LABEL: "shop"}
ROTATE = ContentPolicy(rotated_secrets=frozenset({"shop_key"}))


@pytest.fixture
def world():
    return World()


def deploy(world, *, key=b"key", prune=False, options=None, **versions):
    specs = []
    for name, version in versions.items():
        spec = a_service_spec(f"shop_{name}", labels=LABELS)
        secrets = (SecretReference(secret_name="shop_key", file=FileTarget("key")),)
        container = replace(spec.task_template.container_spec, image=f"{name}:{version}", secrets=secrets)
        specs.append(replace(spec, task_template=replace(spec.task_template, container_spec=container)))
    plan, _ = apply_stack(
        world.snapshot,
        "shop",
        specs,
        payloads=[SecretSpec("shop_key", LABELS, key)],
        policy=ROTATE,
        prune=prune,
        options=DeployOptions(is_undoable=True, **(options or {})),
        new_id=world.new_id,
    )
    world.apply(plan.changes)
    return plan.changes


def roll_back(world, *, undo=False):
    world.apply(rollback_stack(world.snapshot, "shop", undo=undo, new_id=world.new_id)[0].changes)
    return images(world)


def images(world):
    return sorted(service.spec.task_template.container_spec.image for service in world.snapshot.services())


def test_an_undone_deploy_does_not_use_up_the_rollback_target(world):
    deploy(world, web=1)
    deploy(world, web=2)
    deploy(world, web=3, cache=1)
    assert roll_back(world, undo=True) == ["web:2"]
    assert roll_back(world) == ["web:1"]


def test_there_is_no_rollback_target_after_the_second_deploy_is_undone(world):
    deploy(world, web=1)
    deploy(world, web=2)
    assert roll_back(world, undo=True) == ["web:1"]
    with pytest.raises(FailedPrecondition, match="only once"):
        roll_back(world)


def test_a_rollback_after_an_undo_restores_the_earlier_secret(world):
    def key():
        reference = world.service("shop_web").spec.task_template.container_spec.secrets[0]
        return world.snapshot.secret(reference.secret_id).spec.data

    for content in (b"1", b"2", b"3"):
        deploy(world, web=1, key=content)
    roll_back(world, undo=True)
    assert key() == b"2"
    roll_back(world)
    assert key() == b"1"


def test_an_amended_deployment_never_becomes_the_rollback_target(world):
    deploy(world, web=1)
    deploy(world, web=2)
    deploy(world, web=3)
    deploy(world, web=4, options={"amends": True})
    assert roll_back(world, undo=True) == ["web:2"]
    assert roll_back(world) == ["web:1"]


def test_a_version_that_a_service_was_rolled_back_from_is_no_rollback_target(world):
    deploy(world, api=1, web=1)
    deploy(world, api=2, web=2)
    web = world.service("shop_web")
    world.apply(update_service(world.snapshot, web.id, web.version, web.spec, rollback=True).changes)
    deploy(world, api=3, web=3)
    assert roll_back(world, undo=True) == ["api:2", "web:1"]


def test_retained_services_survive_pruning_and_a_later_rollback(world):
    deploy(world, db=1, web=1, old=1)
    deploy(world, web=2, prune=True, options={"retained_services": frozenset({"shop_db"})})
    assert images(world) == ["db:1", "web:2"]
    deploy(world, db=1, web=3)
    assert roll_back(world) == ["db:1", "web:2"]


def test_an_unchanged_deploy_writes_nothing_even_if_it_is_partial_or_reordered(world):
    deploy(world, db=1, web=1)
    assert deploy(world, db=1, options={"retained_services": frozenset({"shop_web"})}) == ()
    assert deploy(world, web=1, db=1) == ()


def test_recreating_a_service_replaces_its_tasks_and_keeps_the_record(world):
    deploy(world, db=1, web=1)
    record = world.snapshot.stack("shop")
    deploy(world, db=1, web=1, options={"recreated_services": frozenset({"shop_web"})})
    assert [world.service(name).spec_version for name in ("shop_db", "shop_web")] == [1, 2]
    assert world.snapshot.stack("shop") == record
    assert deploy(world, db=1, web=1) == ()


def test_a_deploy_in_the_meantime_is_detected(world):
    deploy(world, web=1)
    version = world.snapshot.version
    check_unchanged_since(world.snapshot, "shop", version)
    deploy(world, web=2)
    with pytest.raises(OutOfSequence):
        check_unchanged_since(world.snapshot, "shop", version)


def test_the_images_of_the_rollback_target_after_an_undo_are_retained(world):
    for version in (1, 2, 3):
        deploy(world, web=version)
    only_the_stack = Snapshot.of(world.snapshot.stack("shop"))
    assert _images_in_use(only_the_stack, with_rollbacks=True).keys() == {"web:1", "web:2"}
