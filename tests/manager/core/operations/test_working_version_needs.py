"""What a service's last working version needs stays, even without a task of it, until the update has completed."""

import pytest
from lib.managers.features import FEATURES, apply_stack
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.api.audit.operations import describe_write
from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.core.dispatcher.networks.views import full_network_update
from pyswarm.manager.core.operations.cluster_images import remove_images
from pyswarm.manager.core.operations.network_removal import plan_cleanup
from pyswarm.manager.core.operations.payload_removal import remove_payload
from pyswarm.manager.core.operations.registry_logins import logins_for, with_service_logins
from pyswarm.manager.core.operations.secret_rotation import prune_payloads
from pyswarm.manager.core.operations.secrets import create_payload
from pyswarm.manager.core.operations.services import stop_or_start_service, update_service
from pyswarm.manager.store.changes import Create, Delete, Plan, Update
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.logins import Login
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import STACK_LABEL, ClusterImage, Network
from pyswarm.proto.model.releases import Release
from pyswarm.proto.model.spec import ContainerSpec, SecretReference, SecretSpec
from pyswarm.proto.model.states import UpdateState

DIGEST = "sha256:" + "1" * 64
WORKING, TYPO, OTHER_TYPO, FIXED = f"old.lab/web:1@{DIGEST}", "new.lab/wbe:2", "new.lab/ewb:2", "new.lab/web:2"
NAME = "shop_web"


@pytest.fixture
def world() -> World:
    world = World()
    world.limit_history(0)
    world.missing = {TYPO, OTHER_TYPO}
    world.apply(create_payload(world.snapshot, SecretSpec("key", {}, b"K"), new_id=world.new_id).changes)
    deploy(world, WORKING, network="old", secrets=(SecretReference(secret_name="key"),))
    world.settle()
    return world


def deploy(world: World, image: str, *, network: str = "new", secrets: tuple[SecretReference, ...] = ()) -> None:
    container = ContainerSpec(image, secrets=secrets)
    web = a_service_spec(NAME, labels={STACK_LABEL: "shop"}, networks=(network,), container=container)
    networks = [NetworkSpec(network)]
    plan, _ = apply_stack(world.snapshot, "shop", [web], networks=networks, prune=True, new_id=world.new_id)
    world.apply(plan.changes)


def set_stopped(world: World, *, is_stopped: bool) -> None:
    world.apply(stop_or_start_service(world.snapshot, world.service(NAME).id, is_stopped=is_stopped).changes)
    world.settle()


def fail_and_stop(world: World, *images: str) -> None:
    """After two failed deploys, no rollback leads to the working version."""
    for image in images:
        deploy(world, image)
        world.settle()
        assert world.service(NAME).update_status.state is UpdateState.PAUSED
    set_stopped(world, is_stopped=True)


def test_a_pruned_network_keeps_the_services_name_and_virtual_ip_until_an_update_completes(world: World):
    network = world.network("old")
    (entry,) = full_network_update(world.snapshot, network).services
    (vip,) = world.service(NAME).virtual_addresses
    fail_and_stop(world, TYPO, OTHER_TYPO)
    assert plan_cleanup(world.snapshot)[1] == (world.service(NAME),)

    set_stopped(world, is_stopped=False)
    view = full_network_update(world.snapshot, network)
    assert (view.services, [endpoint.is_serving for endpoint in view.endpoints]) == ((entry,), [True])

    deploy(world, FIXED)
    world.settle()
    assert world.snapshot.find(Network, network.id) is None
    assert not world.snapshot.holder_of(vip.address)


def test_a_rollback_takes_the_pruned_network_back_with_the_same_virtual_ip(world: World):
    before = world.service(NAME)
    fail_and_stop(world, TYPO)
    world.apply(update_service(world.snapshot, before.id, 0, before.spec, hooks=FEATURES, rollback=True).changes)
    world.settle()
    assert world.service(NAME).virtual_addresses == before.virtual_addresses
    assert not world.network("old").is_going


def test_its_secret_is_neither_pruned_nor_removed(world: World):
    fail_and_stop(world, TYPO, OTHER_TYPO)
    assert prune_payloads(world.snapshot, "secret", everything=True)[1] == ()
    with pytest.raises(FailedPrecondition, match="the last working version of service shop_web"):
        remove_payload(world.snapshot, world.snapshot.secret_by_name("key"))

    deploy(world, FIXED)
    world.settle()
    releases = [Delete("release", release.id) for release in world.snapshot.all(Release)]  # they keep it too
    world.apply([*releases, Delete("stack", "shop")])
    assert prune_payloads(world.snapshot, "secret", everything=True)[1] == ("key",)


def test_no_task_gets_a_version_whose_secret_was_removed_before_the_update_paused(world: World):
    deploy(world, TYPO)
    world.apply(remove_payload(world.snapshot, world.snapshot.secret_by_name("key")).changes)
    world.settle()
    world.missing.clear()
    world.scale(NAME, 2)
    world.settle()
    assert [task.spec_version for task in world.running(NAME)] == [1, 2]


def test_its_image_and_its_registry_login_stay(world: World):
    image, login = ClusterImage(WORKING, name="old.lab/web:1", digest=DIGEST), Login("user", "password")
    world.apply(
        [Create(image), *with_service_logins(world.snapshot, Plan(), [NAME], {"old.lab": login}, now=0).changes]
    )
    fail_and_stop(world, TYPO, OTHER_TYPO)

    world.apply(with_service_logins(world.snapshot, Plan((Update(world.service(NAME)),)), [], {}, now=0).changes)
    assert logins_for(world.snapshot, WORKING, [world.service(NAME)]) == (login,)
    with pytest.raises(FailedPrecondition, match="service shop_web needs"):
        remove_images(world.snapshot, image.name)


def test_why_names_it_and_the_audit_log_does_not(world: World):
    deploy(world, TYPO)
    world.settle()
    service = world.service(NAME)
    facts = explain_service(world.snapshot, service, ()).facts
    assert "its last working version is 1 (old.lab/web:1), with 1 task" in facts
    assert describe_write(world.snapshot, [Update(replace(service, working_version=0))], "").fields == ()
