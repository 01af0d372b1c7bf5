"""Stacks `foo` and `foo_bar` can both form the name `foo_bar_data`. It stays with the first that used it."""

from typing import Any

import pytest
from lib.managers.access_api import AccessApi, stack_request
from lib.specs.builders import a_service_spec
from lib.specs.elevated import container, template, volume

from pyswarm.manager.core.operations.name_collisions import check_image_name
from pyswarm.manager.core.ownership.volume_owners import owning_stacks
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists
from pyswarm.proto.model.networks import NetworkReference, NetworkSpec
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL, ClusterImage
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.spec import ConfigReference, ConfigSpec, SecretReference, SecretSpec
from pyswarm.proto.v1 import control_pb2 as pb

NAME = "foo_bar_data"
KINDS = ["volume", "network", "secret", "config"]


def using(kind: str, stack: str, name: str = NAME) -> tuple[Any, ...]:
    labels = {STACK_LABEL: stack}
    service = a_service_spec(f"{stack}_app", labels={**labels, PROJECT_LABEL: stack})
    return {
        "volume": (volume(name)(service),),
        "network": (template(networks=(NetworkReference(network_name=name),))(service), NetworkSpec(name)),
        "secret": (container(secrets=(SecretReference(secret_name=name),))(service), SecretSpec(name, labels, b"x")),
        "config": (container(configs=(ConfigReference(config_name=name),))(service), ConfigSpec(name, labels, b"x")),
    }[kind]


async def owned_by(stack: str, kind: str, name: str = NAME) -> AccessApi:
    api = await AccessApi.start()
    await api.deploy(stack, *using(kind, stack, name), joined_names=[name])
    await api.record_volume_owners()
    return api


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("owner", "other"), [("foo_bar", "foo"), ("foo", "foo_bar")])
async def test_the_plan_and_the_deploy_are_refused_with_the_owners_name(kind: str, owner: str, other: str) -> None:
    api = await owned_by(owner, kind)
    request, before = stack_request(other, *using(kind, other), joined_names=[NAME]), api.store.view
    for call in (api.control.PlanStack, api.control.ApplyStack):
        with pytest.raises(AlreadyExists, match=f"{kind} {NAME} belongs to stack {owner},"):
            await call(request, None)
    assert api.store.view is before


@pytest.mark.parametrize("kind", KINDS)
async def test_stacks_may_share_explicitly_and_then_go_on_sharing(kind: str) -> None:
    api = await owned_by("foo_bar", kind)
    await api.deploy("foo", *using(kind, "foo"))
    for stack in ("foo", "foo_bar", "foo"):
        await api.deploy(stack, *using(kind, stack), joined_names=[NAME])


async def test_a_stack_gets_its_name_although_an_unrelated_stack_has_used_it_first() -> None:
    api = await owned_by("tools", "volume")
    await api.deploy("foo", *using("volume", "foo"), joined_names=[NAME])


@pytest.mark.parametrize("name", [NAME, NAME + "-{{.Task.Slot}}"])
async def test_the_volume_of_a_removed_project_stays_its_own(name: str) -> None:
    api = await owned_by("foo_bar", "volume", name)
    await api.control.RemoveStack(pb.RemoveStackRequest(name="foo_bar"), None)
    with pytest.raises(AlreadyExists, match="belongs to stack foo_bar"):
        await api.deploy("foo", *using("volume", "foo", name), joined_names=[name])
    await api.deploy("foo", *using("volume", "foo", name))  # as an older client does
    await api.record_volume_owners()
    assert owning_stacks(api.store.view, name) == {"foo_bar"}  # so `down --volumes` of foo spares it


def test_a_build_does_not_replace_the_image_of_another_deployed_stack() -> None:
    name = "foo_bar_web:latest"
    image = ClusterImage(f"{name}@sha256:{'1' * 64}", name=name, stack="foo_bar")
    check_image_name(Snapshot.of(image), name, "foo")
    check_image_name(Snapshot.of(image, Stack("foo_bar")), name, "foo_bar")
    with pytest.raises(AlreadyExists, match="belongs to stack foo_bar"):
        check_image_name(Snapshot.of(image, Stack("foo_bar")), name, "foo")
