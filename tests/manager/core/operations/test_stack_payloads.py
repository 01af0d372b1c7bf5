"""A deploy refuses, keeps or rotates changed secrets and configs, and a rollback restores what it replaced."""

import pytest
from lib.managers.features import apply_stack, rollback_stack, rotate_payload
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.specs.content_policy import ContentPolicy
from pyswarm.manager.core.operations.secret_rotation import prune_payloads
from pyswarm.manager.core.operations.stacks import remove_stack
from pyswarm.manager.core.references.payloads import newest_secret
from pyswarm.manager.core.releases.history import RELEASES_KEPT
from pyswarm.proto.errors import InvalidArgument, Reason
from pyswarm.proto.model.objects import KEEP_WITH_VOLUMES_LABEL, STACK_LABEL
from pyswarm.proto.model.spec import ConfigReference, ConfigSpec, FileTarget, SecretReference, SecretSpec

KEEP = ContentPolicy(kept_secrets=frozenset({"shop_password"}), rotates_configs=True)
ROTATE = ContentPolicy(rotated_secrets=frozenset({"shop_password"}), rotates_configs=True)
CONFIGS_ONLY = ContentPolicy(rotates_configs=True)


def deploy(world, password=b"first", settings=b"a", *, policy=CONFIGS_ONLY, stack="shop", marked=False):
    labels = {STACK_LABEL: stack}
    spec = a_service_spec(f"{stack}_db", labels=labels)
    container = replace(
        spec.task_template.container_spec,
        secrets=(SecretReference(secret_name="shop_password", file=FileTarget("password")),),
        configs=(ConfigReference(config_name="shop_settings", file=FileTarget("/etc/settings")),),
    )
    spec = replace(spec, task_template=replace(spec.task_template, container_spec=container))
    payloads = [
        SecretSpec("shop_password", labels | ({KEEP_WITH_VOLUMES_LABEL: "true"} if marked else {}), password),
        ConfigSpec("shop_settings", labels, settings),
    ]
    return applied(
        world,
        apply_stack(world.snapshot, stack, [spec], payloads=payloads, policy=policy, prune=False, new_id=world.new_id),
    )


def applied(world, decision):
    plan, outcome = decision
    world.apply(plan.changes)
    world.settle()
    return {change.name: change.action for change in outcome}


def roll_back(world):
    return applied(world, rollback_stack(world.snapshot, "shop", new_id=world.new_id))


def in_use(world):
    container = world.service("shop_db").spec.task_template.container_spec
    snapshot = world.snapshot
    return (
        snapshot.secret(container.secrets[0].secret_id).spec.data,
        snapshot.config(container.configs[0].config_id).spec.data,
    )


@pytest.fixture
def world():
    world = World()
    deploy(world)
    return world


def test_a_changed_secret_is_refused_with_a_reason_and_without_its_content(world):
    with pytest.raises(InvalidArgument, match="secret shop_password exists with different content") as caught:
        deploy(world, b"second", b"b")
    assert caught.value.reason == Reason.SECRET_CHANGED
    assert "second" not in str(caught.value)


def test_a_changed_config_is_refused_unless_the_deploy_asks_for_a_new_version(world):
    with pytest.raises(InvalidArgument, match="config shop_settings exists with different content"):
        deploy(world, settings=b"b", policy=ContentPolicy())
    assert deploy(world, settings=b"b") == {"shop_settings": "updated", "shop_db": "updated"}
    assert in_use(world) == (b"first", b"b")
    assert deploy(world, settings=b"b") == {"shop_db": "unchanged"}


def test_a_kept_secret_changes_nothing(world):
    assert deploy(world, b"second", policy=KEEP) == {"shop_password": "kept", "shop_db": "unchanged"}
    assert in_use(world) == (b"first", b"a")


def test_a_rollback_restores_the_content_and_a_second_one_undoes_that(world):
    deploy(world, b"second", b"b", policy=ROTATE)
    world.apply(prune_payloads(world.snapshot, "secret", everything=False)[0].changes)
    assert roll_back(world) == dict.fromkeys(("shop_password", "shop_settings", "shop_db"), "updated")
    assert in_use(world) == (b"first", b"a")
    assert deploy(world) == {"shop_db": "unchanged"}
    roll_back(world)
    assert in_use(world) == (b"second", b"b")


def test_a_rollback_does_not_undo_a_later_rotation(world):
    deploy(world, b"second", policy=ROTATE)
    stored = newest_secret(world.snapshot, "shop_password")
    world.apply(rotate_payload(world.snapshot, stored, b"third", new_id=world.new_id)[0].changes)
    roll_back(world)
    assert in_use(world) == (b"third", b"a")


def test_old_versions_do_not_pile_up(world):
    for number in range(25):
        deploy(world, settings=b"%d" % number)
    # The first content stays for the undo: no leader finishes a release here.
    kept = {config.spec.data for config in world.snapshot.configs()} - {b"a", b"0"}
    assert kept <= {b"%d" % number for number in range(24 - RELEASES_KEPT, 25)}


@pytest.mark.parametrize("policy", [KEEP, ROTATE])
def test_a_deploy_neither_takes_over_nor_rotates_the_secret_of_another_stack(world, policy):
    with pytest.raises(InvalidArgument, match="shop_password exists with different content"):
        deploy(world, b"second", stack="other", policy=policy)


def test_a_secret_that_volumes_depend_on_outlives_the_stack_until_a_second_removal(world):
    deploy(world, b"second", policy=ROTATE, marked=True)
    assert applied(world, remove_stack(world.snapshot, "shop"))["shop_password.2"] == "kept"
    assert [secret.spec.data for secret in world.snapshot.secrets()] == [b"second"]
    with pytest.raises(InvalidArgument, match="different content"):
        deploy(world, b"regenerated", marked=True)
    deploy(world, b"regenerated", policy=KEEP, marked=True)
    assert in_use(world) == (b"second", b"a")
    applied(world, remove_stack(world.snapshot, "shop"))
    assert applied(world, remove_stack(world.snapshot, "shop")) == {"shop_password.2": "removed"}


@pytest.mark.parametrize(("password", "policy"), [(b"first", CONFIGS_ONLY), (b"second", KEEP), (b"second", ROTATE)])
def test_a_later_deploy_without_the_volumes_does_not_unmark_their_secret(world, password, policy):
    deploy(world, marked=True)
    deploy(world, password, policy=policy)
    applied(world, remove_stack(world.snapshot, "shop"))
    assert len(list(world.snapshot.secrets())) == 1
