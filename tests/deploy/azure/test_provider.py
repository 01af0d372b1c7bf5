"""A deployment's lifecycle on the fake Azure, and the errors when Azure refuses."""

from dataclasses import replace

import pytest
from lib.fake_azure.client import DESIRED, PACKAGE, Administrator
from lib.fake_azure.server import FakeAzure
from lib.fake_azure.world import SCALE_SETS, SUBSCRIPTION, Reply, Request, error

from pyswarm.deploy.machines.interface import DeployError, Machine, MachineState, Role

GROUP = f"/subscriptions/{SUBSCRIPTION}/resourceGroups/pyswarm-shop"


def changes(azure: FakeAzure) -> list[Request]:
    return [each for each in azure.requests if each.method not in ("GET", "HEAD")]


@pytest.mark.long
def test_up_twice_makes_the_machines_once_and_down_leaves_nothing(azure: FakeAzure, admin: Administrator) -> None:
    provider, world = admin.provider(), azure.world
    assert provider.machines() == []
    provider.apply(DESIRED)
    machines = provider.machines()
    name = "shop-managers_ab000004"
    assert [each.role for each in machines] == [Role.MANAGER] * 3 + [Role.WORKER] * 2
    assert machines[0] == Machine(
        name, Role.MANAGER, MachineState.RUNNING, "172.16.0.4", "198.51.100.4", "westeurope-1", "Standard_D2s_v5"
    )
    assert "azureuser@198.51.100.4" in provider.shell(machines[0]).login()
    assert "virtualMachineScaleSets shop-workers: succeeded" in admin.messages
    provider.apply(DESIRED)
    assert provider.machines() == machines
    assert "resource group pyswarm-shop" in provider.leftovers()
    for _ in range(2):
        provider.destroy()
        assert (provider.leftovers(), world.groups, world.resources, world.deleted_vaults) == ([], {}, {}, {})


def test_check_price_and_plan_change_nothing(azure: FakeAzure, admin: Administrator) -> None:
    provider, desired = admin.provider(publish="443", publish_from="0.0.0.0/0"), admin.with_local_package()
    assert provider.check(desired) == []
    provider.price(desired)
    assert provider.plan(desired)[1:] == [
        "allow ssh from 203.0.113.7/32",
        "allow 443/tcp from 0.0.0.0/0",
        "upload pyswarm_1+g1_amd64.deb to a private blob",
        "add 3 Standard_D2s_v5 to the scale set shop-managers, in zones 1, 2, 3",
        "add 2 Standard_D2s_v5 to the scale set shop-workers, in zones 1, 2, 3",
    ]
    assert changes(azure) == []


@pytest.mark.long
def test_only_the_named_machines_are_deleted(azure: FakeAzure, admin: Administrator) -> None:
    provider = admin.provider()
    provider.apply(replace(DESIRED, workers=4))
    provider.apply(DESIRED)
    before = provider.machines()
    assert len(before) == 7
    for _ in range(2):
        provider.remove(before[3:5], DESIRED)
    provider.apply(DESIRED)
    assert provider.machines() == [*before[:3], *before[5:]]


@pytest.mark.long
def test_a_local_package_is_uploaded_once_after_the_role_has_propagated(azure: FakeAzure, admin: Administrator) -> None:
    provider, desired = admin.provider(), admin.with_local_package()
    azure.world.role_refusals = 3
    azure.world.outcome = lambda _: "" if PACKAGE in azure.world.stored.values() else "there is no package"
    provider.apply(desired)
    desired.artefact.file.unlink()
    provider.apply(desired)
    assert sum(each.body == PACKAGE for each in azure.requests) == 1


@pytest.mark.long
def test_a_new_package_applies_to_future_machines(azure: FakeAzure, admin: Administrator) -> None:
    provider, old = admin.provider(), admin.with_local_package()
    provider.apply(old)
    new = replace(admin.with_local_package(b"newer"), workers=3)
    provider.apply(new)
    has_new = [new.artefact.sha256 in each.custom_data for each in azure.world.machines.values()]
    assert has_new == [False] * 5 + [True]


@pytest.mark.long
def test_a_package_that_has_changed_or_may_not_be_uploaded_makes_no_machine(
    azure: FakeAzure, admin: Administrator
) -> None:
    desired = admin.with_local_package()
    desired.artefact.file.write_bytes(b"other")
    with pytest.raises(DeployError, match="has changed"):
        admin.provider().apply(desired)
    azure.world.role_refusals = 1000
    with pytest.raises(DeployError, match=r"permission to upload.* 15 minutes"):
        admin.provider().apply(admin.with_local_package())
    assert azure.world.machines == {}


@pytest.mark.long
def test_a_machine_that_fails_to_join_fails_up_and_the_next_up_replaces_it_alone(
    azure: FakeAzure, admin: Administrator
) -> None:
    provider, lost, late = admin.provider(), "shop-workers_ab000007", "shop-managers_ab000005"
    failing = {lost: "no manager answers", late: "the vault refuses"}
    azure.world.outcome = lambda machine: failing.get(machine.name, "")
    with pytest.raises(DeployError, match="no manager answers") as failed:
        provider.apply(DESIRED)
    assert "deploy logs" in failed.value.remedy
    before = {each.id: each for each in provider.machines()}
    azure.world.machines[lost].console = "cloud-init: failed\n"
    assert provider.boot_log(before[lost]) == "cloud-init: failed\n"
    provider.apply(DESIRED)
    assert set(azure.world.machines) == set(before), "nobody was warned"
    del failing[late]
    provider.check(DESIRED)
    provider.apply(DESIRED)
    assert set(before) ^ set(azure.world.machines) == {lost, "shop-workers_ab000009"}
    assert provider.boot_log(before[lost]) == ""


def test_a_failed_machine_that_may_be_a_node_is_not_deleted(azure: FakeAzure, admin: Administrator) -> None:
    azure.world.outcome = lambda machine: "late" if machine.role == "manager" else ""
    with pytest.raises(DeployError):
        admin.provider().apply(DESIRED)
    azure.interfere = lambda request: (
        error(409, "VMAgentStatusCommunicationError") if request.method == "PATCH" else None
    )
    with pytest.raises(DeployError, match="az vm delete"):
        admin.provider().apply(DESIRED)
    assert len(azure.world.machines) == 5


@pytest.mark.long
@pytest.mark.parametrize(
    ("statuses", "is_replaced"),
    [
        (("ProvisioningState/failed/AllocationFailed",), True),
        (("ProvisioningState/failed/OSProvisioningTimedOut", "PowerState/running"), True),
        (("ProvisioningState/failed/InternalOperationError", "PowerState/running"), False),
    ],
)
def test_a_failed_machine_without_the_extension_is_replaced_only_if_it_has_never_come_up(
    azure: FakeAzure, admin: Administrator, statuses: tuple[str, ...], is_replaced: bool
) -> None:
    desired = replace(DESIRED, managers=1, workers=0)
    admin.provider().apply(desired)
    (machine,) = azure.world.machines.values()
    machine.outcome, machine.statuses = "failed", statuses
    azure.interfere = lambda request: error(404, "NotFound") if "/extensions/" in request.path else None
    provider = admin.provider()
    assert any(machine.name in warning for warning in provider.check(desired)) == is_replaced
    provider.apply(desired)
    assert [name != machine.name for name in azure.world.machines] == [is_replaced]


@pytest.mark.long
def test_up_after_a_timeout_waits_for_the_deployment_and_resumes(azure: FakeAzure, admin: Administrator) -> None:
    azure.world.outcome = lambda _: None
    with pytest.raises(DeployError, match="45 minutes"):
        admin.provider().apply(DESIRED)
    machines, until = set(azure.world.machines), admin.seconds + 200
    azure.world.outcome = lambda _: "" if admin.seconds > until else None
    admin.provider().apply(DESIRED)
    assert "waiting for the deployment in progress" in admin.messages
    assert set(azure.world.machines) == machines


@pytest.mark.long
@pytest.mark.parametrize("nth", range(4))
def test_up_resumes_after_any_change_has_failed(azure: FakeAzure, admin: Administrator, nth: int) -> None:
    desired = admin.with_local_package()
    azure.interfere = lambda asked: Reply(400) if asked.method == "PUT" and len(changes(azure)) == nth + 1 else None
    with pytest.raises(DeployError, match="it resumes"):
        admin.provider().apply(desired)
    admin.provider().apply(desired)
    assert (len(azure.world.machines), len(azure.world.of_type("Microsoft.KeyVault/vaults"))) == (5, 2)


@pytest.mark.long
def test_vaults_that_may_not_be_purged_are_named_and_do_not_hinder_the_next_up(
    azure: FakeAzure, admin: Administrator
) -> None:
    provider = admin.provider()
    provider.apply(DESIRED)
    azure.interfere = lambda request: error(403, "AuthorizationFailed") if request.path.endswith("/purge") else None
    provider.destroy()
    assert [line.partition(" pyswarm-")[0] for line in provider.leftovers()] == ["deleted key vault"] * 2
    provider.apply(DESIRED)
    assert len(provider.machines()) == 5


def test_a_foreign_group_is_neither_used_nor_deleted(azure: FakeAzure, admin: Administrator) -> None:
    azure.world.groups[GROUP] = {"location": "westeurope"}
    for step in (admin.provider().check, admin.provider().apply):
        with pytest.raises(DeployError, match="not created by pyswarm"):
            step(DESIRED)
    admin.provider().destroy()
    assert (changes(azure), admin.provider().leftovers()) == ([], [])


def test_down_deletes_nothing_while_the_group_holds_foreign_resources(azure: FakeAzure, admin: Administrator) -> None:
    admin.provider().apply(DESIRED)
    azure.world.put({"id": f"{GROUP}/db", "name": "orders", "type": "Microsoft.Sql/servers", "location": "westeurope"})
    with pytest.raises(DeployError, match=r"deleted: Microsoft\.Sql/servers orders\n"):
        admin.provider().destroy()
    assert len(azure.world.machines) == 5


def test_a_subscription_that_the_login_does_not_see_does_not_look_empty(admin: Administrator) -> None:
    provider = admin.provider(subscription=SUBSCRIPTION.replace("1", "2"))
    for step in (provider.destroy, provider.leftovers, provider.machines, lambda: provider.check(DESIRED)):
        with pytest.raises(DeployError, match="az account list"):
            step()


@pytest.mark.long
@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"subscription": "../x"}, "invalid --subscription"),
        ({"region": "West Europe"}, "lowercase"),
        ({"region": "europe"}, "no region europe\nSet --region to one of: westeurope, westus."),
        ({"region": "westus"}, "westus has no availability zones\n.*--zones none"),
        ({"zones": "a"}, "invalid --zones"),
        ({"disk_size": "8"}, "32 to 2048"),
        ({"image": "debian"}, "publisher:offer"),
        ({"admin_from": "203.0.113.300"}, "invalid --admin-from"),
        ({"worker_size": "x' or 1"}, "invalid --worker-size"),
        ({"worker_size": "Standard_Z9"}, "no size Standard_Z9\n.*such as Standard_D2s_v5, Standard_D4s_v5."),
        ({"worker_size": "Standard_F2s_v2"}, "not offered to this subscription"),
        ({"manager_size": "Standard_E2s_v5"}, "in zone 2\n.*--manager-size.*--zones 1,3"),
        ({"worker_size": "Standard_D2_v5"}, "not support premium disks"),
        ({"worker_size": "Standard_B2s", "spot": "true"}, "cannot be a spot machine"),
        ({"worker_size": "Standard_D2ps_v5"}, "different CPU architecture"),
        ({"image": "Debian:debian-12:12-arm64:latest"}, "does not run on Standard_D2s_v5"),
    ],
)
def test_invalid_input_is_rejected_before_anything_is_created(
    azure: FakeAzure, admin: Administrator, given: dict[str, str], message: str
) -> None:
    with pytest.raises(DeployError, match=message):
        admin.provider(**given).check(DESIRED)
    assert changes(azure) == []


@pytest.mark.parametrize("url", ["https://p.test/p.deb?sig=hidden", "https://me:hidden@p.test/p.deb", "s3://b/p.deb"])
def test_a_url_with_a_secret_or_of_another_cloud_is_refused(admin: Administrator, url: str) -> None:
    with pytest.raises(DeployError, match=r"may hold a secret|cannot fetch from s3") as refused:
        admin.provider().check(replace(DESIRED, artefact=replace(DESIRED.artefact, url=url)))
    assert "hidden" not in str(refused.value)


@pytest.mark.long
def test_the_quota_must_cover_the_missing_machines(azure: FakeAzure, admin: Administrator) -> None:
    azure.world.quota["standardDSv5Family"] = 10
    admin.provider(spot="true").check(replace(DESIRED, workers=4))
    with pytest.raises(DeployError, match="10 more lowPriorityCores vCPUs are needed, and 0 of 9"):
        admin.provider(spot="true").check(replace(DESIRED, workers=5))
    admin.provider().apply(DESIRED)
    admin.provider().check(DESIRED)
    with pytest.raises(DeployError, match=r"2 more standardDSv5Family .* 10 of 10 are in use\nRequest an increase"):
        admin.provider().check(replace(DESIRED, workers=3))


@pytest.mark.long
def test_what_a_scale_set_cannot_change_is_refused(admin: Administrator) -> None:
    admin.provider().apply(DESIRED)
    for given, message in (
        ({"zones": "1,2"}, "Pass --zones 1,2,3"),
        ({"spot": "true"}, "--no-spot"),
        ({"region": "westus"}, "Pass --region westeurope"),
        ({"worker_size": "Standard_Z9"}, "no size"),
    ):
        with pytest.raises(DeployError, match=message):
            admin.provider(**given).check(DESIRED)


@pytest.mark.long
def test_a_region_without_zones_is_accepted_with_zones_none_and_a_warning(
    azure: FakeAzure, admin: Administrator
) -> None:
    provider = admin.provider(region="westus", zones="none")
    assert ["fewer than three zones" in each for each in provider.check(DESIRED)] == [True]
    provider.apply(DESIRED)
    assert {each.zone for each in provider.machines()} == {"westus"}
    assert not any("zones" in each for each in azure.world.of_type(SCALE_SETS))


@pytest.mark.long
@pytest.mark.parametrize(("address", "warnings"), [("203.0.113.7", 0), ("203.0.113.8", 1), ("2001:db8::1", 0)])
def test_an_administrator_who_would_be_locked_out_is_warned(admin: Administrator, address: str, warnings: int) -> None:
    admin.claims["ipaddr"] = address
    assert len(admin.provider().check(DESIRED)) == warnings


def test_overlapping_ports_and_networks_are_joined_since_azure_refuses_them(
    azure: FakeAzure, admin: Administrator
) -> None:
    sources = ("203.0.113.0/24", "203.0.113.7")
    admin.provider(publish=("80-90", "85", "88-95", "443", "85/udp"), publish_from=sources).apply(DESIRED)
    (group,) = azure.world.of_type("Microsoft.Network/networkSecurityGroups")
    names = ("published-tcp", "published-udp")
    rules = [each["properties"] for each in group["properties"]["securityRules"] if each["name"] in names]
    assert [each["destinationPortRanges"] for each in rules] == [["80-95", "443"], ["85"]]
    assert rules[0]["sourceAddressPrefixes"] == ["203.0.113.0/24"]


def test_prices_are_those_of_linux_by_the_hour_and_unknown_where_the_list_has_none(admin: Administrator) -> None:
    def priced(**given: str) -> list[tuple[float, float | None]]:
        return [(each.count, each.dollars_per_hour) for each in admin.provider(**given).price(DESIRED).items]

    assert priced(spot="true") == [(3, 0.1), (2, 0.02), (5, pytest.approx(0.02)), (3, pytest.approx(0.01)), (5, 0.005)]
    assert priced(worker_size="Standard_D4s_v5", disk_size="65")[1:3] == [(2, None), (5, None)]


def test_no_price_is_made_up_when_the_list_does_not_answer(azure: FakeAzure, admin: Administrator) -> None:
    azure.interfere = lambda _: Reply(503)
    price = admin.provider().price(DESIRED)
    assert {each.dollars_per_hour for each in price.items} == {None}
    assert price.note.startswith("No prices: cannot read prices: HTTP 503")
    assert not any("Authorization" in each.headers for each in azure.requests)
