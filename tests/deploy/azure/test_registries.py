"""`--registry` on the fake Azure: who may pull, and that no role assignment is left behind."""

from dataclasses import replace

import pytest
from lib.fake_azure.client import DESIRED, Administrator
from lib.fake_azure.server import FakeAzure
from lib.fake_azure.world import ROLE_ASSIGNMENTS, error

from pyswarm.deploy.machines.interface import DeployError

pytestmark = pytest.mark.long

HOST = "shopimages.azurecr.io"


def pullers(azure: FakeAzure, registry: str) -> int:
    return sum(azure.world.may_pull(each, registry) for each in azure.world.machines.values())


@pytest.mark.parametrize("mode", ["LegacyRegistryPermissions", "AbacRepositoryPermissions"])
def test_all_machines_may_pull_from_the_named_registry_until_down(
    azure: FakeAzure, admin: Administrator, mode: str
) -> None:
    world, provider = azure.world, admin.provider(registry=HOST.upper())
    named, other = world.add_registry("shopimages", mode=mode), world.add_registry("otherimages")
    for desired in (DESIRED, replace(DESIRED, workers=3), admin.with_local_package()):
        assert provider.check(desired) == []
        provider.apply(desired)
    assert (pullers(azure, named), pullers(azure, other)) == (6, 0)
    assert all(f'"registries":"{HOST}"' in each.custom_data for each in world.machines.values())
    provider.destroy()
    assert (list(world.resources), provider.leftovers()) == ([named, other], [])


def test_the_role_follows_the_flag_on_a_running_cluster(azure: FakeAzure, admin: Administrator) -> None:
    registry = azure.world.add_registry("shopimages")
    for hosts, expected in (((), 0), ((HOST,), 5), ((), 0)):
        admin.provider(registry=hosts).apply(DESIRED)
        assert pullers(azure, registry) == expected


def test_a_role_that_the_user_assigned_is_used_and_not_revoked(azure: FakeAzure, admin: Administrator) -> None:
    world, registry = azure.world, azure.world.add_registry("shopimages")
    admin.provider(registry=HOST).apply(DESIRED)
    for each in [each for each in world.of_type(ROLE_ASSIGNMENTS) if each["id"].startswith(registry)]:
        del world.resources[each["id"]], each["properties"]["description"]
        world.put({**each, "id": each["id"][:-8] + "0" * 8})
    for hosts in ((HOST,), ()):
        admin.provider(registry=hosts).apply(DESIRED)
        assert pullers(azure, registry) == 5


@pytest.mark.parametrize(
    ("host", "message"),
    [
        ("registry.test", "invalid --registry"),
        ("123456789012.dkr.ecr.eu-west-1.amazonaws.com", "invalid --registry"),
        ("missing.azurecr.io", "no container registry missing.azurecr.io"),
        (HOST, "may not assign roles on the registry"),
    ],
)
def test_an_unusable_registry_is_refused_beforehand(
    azure: FakeAzure, admin: Administrator, host: str, message: str
) -> None:
    azure.world.add_registry("shopimages")
    azure.world.permissions = [{"actions": ["*"], "notActions": ["Microsoft.Authorization/*/Write"]}]
    with pytest.raises(DeployError, match=message):
        admin.provider(registry=host).check(DESIRED)


def test_a_refused_role_costs_no_machine(azure: FakeAzure, admin: Administrator) -> None:
    registry = azure.world.add_registry("shopimages")
    azure.interfere = lambda asked: error(403, "AuthorizationFailed") if asked.path.startswith(registry) else None
    with pytest.raises(DeployError, match=f"allow pulls from {HOST}"):
        admin.provider(registry=HOST).apply(DESIRED)
    assert azure.world.machines == {}


def test_a_role_that_may_not_be_revoked_does_not_stop_down(azure: FakeAzure, admin: Administrator) -> None:
    registry, provider = azure.world.add_registry("shopimages"), admin.provider(registry=HOST)
    provider.apply(DESIRED)
    azure.interfere = lambda asked: error(403, "AuthorizationFailed") if asked.path.startswith(registry) else None
    provider.destroy()
    assert azure.world.machines == {}
    assert [line.startswith(f"role assignment {registry}") for line in provider.leftovers()] == [True, True]
