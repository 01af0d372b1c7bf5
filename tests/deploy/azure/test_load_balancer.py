"""`--load-balancer` on the fake Azure."""

from dataclasses import replace

import pytest
from lib.fake_azure.client import DESIRED, Administrator
from lib.fake_azure.server import FakeAzure
from lib.fake_azure.world import ADDRESSES, LOAD_BALANCERS, Reply

from pyswarm.deploy.machines.interface import DataLossWarning, DeployError

PUBLISHED = {"publish": ("443", "8000-8001", "8001", "443/udp"), "publish_from": "203.0.113.0/24"}
BALANCED = {**PUBLISHED, "load_balancer": "true"}


def pool_sizes(azure: FakeAzure) -> list[int]:
    return [len(each.pools) for each in azure.world.machines.values()]


@pytest.mark.long
def test_each_published_port_has_a_rule_and_a_probe(azure: FakeAzure, admin: Administrator) -> None:
    admin.provider(**BALANCED).apply(DESIRED)
    (balancer,) = azure.world.of_type(LOAD_BALANCERS)
    probes = {each["name"]: each["properties"]["port"] for each in balancer["properties"]["probes"]}
    rules = [each["properties"] for each in balancer["properties"]["loadBalancingRules"]]
    assert [
        (each["protocol"], each["frontendPort"], each["backendPort"], probes[each["probe"]["id"].rpartition("/")[2]])
        for each in rules
    ] == [("Tcp", 443, 443, 443), ("Tcp", 8000, 8000, 8000), ("Tcp", 8001, 8001, 8001), ("Udp", 443, 443, 22)]
    assert {tuple(each.pools) for each in azure.world.machines.values()} == {(rules[0]["backendAddressPool"]["id"],)}


@pytest.mark.long
def test_the_address_lasts_through_scale_and_upgrade_until_down(azure: FakeAzure, admin: Administrator) -> None:
    provider = admin.provider(**BALANCED)
    assert provider.load_balancer_address() == ""
    assert any(line.startswith("create a load balancer") for line in provider.plan(DESIRED))
    for desired in (DESIRED, replace(DESIRED, workers=3), admin.with_local_package()):
        assert provider.check(desired) == []
        provider.apply(desired)
        assert provider.load_balancer_address() == "203.0.113.100"
    assert pool_sizes(azure) == [1] * 6
    assert not any(each.method == "PUT" and "/networkInterfaces/" in each.path for each in azure.requests)
    provider.destroy()
    assert (provider.load_balancer_address(), azure.world.resources) == ("", {})


@pytest.mark.long
def test_it_is_added_to_and_removed_from_running_machines(azure: FakeAzure, admin: Administrator) -> None:
    plain = admin.provider(**PUBLISHED)
    plain.apply(DESIRED)
    machines = plain.machines()
    admin.provider(**BALANCED).apply(DESIRED)
    assert (pool_sizes(azure), plain.machines()) == ([1] * 5, machines)

    (warning,) = plain.check(DESIRED)
    assert isinstance(warning, DataLossWarning)
    assert "203.0.113.100 is released" in warning
    azure.interfere = lambda asked: Reply(400) if asked.method == "DELETE" and ADDRESSES in asked.path else None
    with pytest.raises(DeployError, match="delete the load balancer"):
        plain.apply(DESIRED)
    azure.interfere = lambda _: None
    plain.apply(DESIRED)
    assert (pool_sizes(azure), plain.machines()) == ([0] * 5, machines)
    assert azure.world.of_type(LOAD_BALANCERS) + azure.world.of_type(ADDRESSES) == []


@pytest.mark.long
def test_its_address_counts_against_the_quota_once(azure: FakeAzure, admin: Administrator) -> None:
    azure.world.address_quota["PublicIPAddresses"] = 5
    with pytest.raises(DeployError, match="6 more PublicIPAddresses"):
        admin.provider(**BALANCED).check(DESIRED)
    admin.provider(**BALANCED).apply(replace(DESIRED, workers=1))
    assert admin.provider(**BALANCED).check(replace(DESIRED, workers=1)) == []


def test_more_ports_than_azure_forwards_are_refused(admin: Administrator) -> None:
    admin.provider(**{**BALANCED, "publish": "1-300"}).check(DESIRED)
    with pytest.raises(DeployError, match=r"301 ports.* 300 at most"):
        admin.provider(**{**BALANCED, "publish": ("1-300", "53/udp")}).check(DESIRED)


def test_the_price_has_the_address_the_load_balancer_and_ports_beyond_five(admin: Administrator) -> None:
    items = admin.provider(**{**BALANCED, "publish": "80-86"}).price(DESIRED).items
    assert [(each.count, each.dollars_per_hour) for each in items[-3:]] == [(6, 0.005), (1, 0.025), (2, 0.01)]
