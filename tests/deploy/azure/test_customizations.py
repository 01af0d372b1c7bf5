"""A deployment replaces each resource as a whole, yet what users have added must survive `scale`."""

import copy
from dataclasses import replace
from typing import Any

import pytest
from lib.fake_azure.client import DESIRED, Administrator
from lib.fake_azure.server import FakeAzure
from lib.fake_azure.validation import ip_configuration
from lib.fake_azure.world import LOAD_BALANCERS, SCALE_SETS

from pyswarm.deploy.machines.interface import DeployError


def security_rules(azure: FakeAzure) -> list[Any]:
    return azure.world.of_type("Microsoft.Network/networkSecurityGroups")[0]["properties"]["securityRules"]


def rule(priority: int) -> dict[str, Any]:
    properties = {"priority": priority, "direction": "Inbound", "access": "Allow", "protocol": "Tcp"}
    return {"name": "monitoring", "properties": properties}


@pytest.mark.long
def test_scale_keeps_added_rules_subnets_and_pools(azure: FakeAzure, admin: Administrator) -> None:
    world = azure.world
    admin.provider(publish="443", publish_from="0.0.0.0/0", spot="true").apply(DESIRED)
    security_rules(azure).append(rule(1000))
    network = world.of_type("Microsoft.Network/virtualNetworks")[0]
    network["properties"]["subnets"].append({"name": "database"})
    network["properties"]["virtualNetworkPeerings"] = [{"name": "office"}]
    world.put({"id": "/theirs", "name": "theirs", "type": LOAD_BALANCERS})
    workers, pool = world.of_type(SCALE_SETS)[1], "/theirs/backendAddressPools/web"
    ip_configuration(workers)["loadBalancerBackendAddressPools"] = [{"id": pool}]
    ip_configuration(workers)["applicationSecurityGroups"] = [{"id": "/web"}]
    workers["properties"]["spotRestorePolicy"] = {"enabled": True, "restoreTimeout": "PT1H"}
    before = copy.deepcopy((network, workers["properties"]))

    admin.provider(spot="true").apply(replace(DESIRED, workers=3))
    assert (world.resources[network["id"]], world.resources[workers["id"]]["properties"]) == before
    assert rule(1000) in security_rules(azure)
    assert not any("published" in each["name"] for each in security_rules(azure))
    assert list(world.machines.values())[-1].pools == [pool]
    assert "loadBalancerBackendAddressPools" not in ip_configuration(world.of_type(SCALE_SETS)[0])


def test_an_added_rule_with_a_reserved_priority_is_refused_beforehand(azure: FakeAzure, admin: Administrator) -> None:
    admin.provider().apply(DESIRED)
    security_rules(azure).append(rule(300))
    with pytest.raises(DeployError, match="monitoring has the priority 300"):
        admin.provider(publish="443", publish_from="0.0.0.0/0").check(DESIRED)


@pytest.mark.long
def test_a_network_that_failed_is_deployed_again(azure: FakeAzure, admin: Administrator) -> None:
    admin.provider().apply(DESIRED)
    azure.world.of_type("Microsoft.Network/virtualNetworks")[0]["properties"]["provisioningState"] = "Failed"
    admin.provider().apply(DESIRED)
    assert azure.world.of_type("Microsoft.Network/virtualNetworks")[0]["properties"]["provisioningState"] == "Succeeded"
