"""Add existing machines to the load balancer, and delete it. The template can do neither.

A flexible scale set applies its model only to new machines, and an incremental deployment deletes nothing.
"""

import copy
from typing import Any

from pyswarm.deploy.azure.provider import scale_sets
from pyswarm.deploy.azure.provider.errors import at
from pyswarm.deploy.azure.provider.group import ResourceGroup

POOLS = "loadBalancerBackendAddressPools"


def pool_id(group: ResourceGroup) -> str:
    return f"{_path(group, 'loadBalancers')}/backendAddressPools/nodes"


def address(group: ResourceGroup) -> str:
    """Return the public address; empty if there is none."""
    resource = group.rest.find("read the load balancer's address", _path(group, "publicIPAddresses"))
    return at(resource, "properties", "ipAddress") or ""


def add_machines(group: ResourceGroup) -> None:
    """Add the machines that were created before the load balancer to its backend pool."""
    _set_membership(group, is_member=True)


def delete(group: ResourceGroup) -> None:
    """Delete the load balancer and its address. The scale sets must no longer refer to it."""
    _set_membership(group, is_member=False)
    group.report("deleting the load balancer")
    # Delete the address last: as long as it exists, the next `up` resumes the deletion.
    for kind in ("loadBalancers", "publicIPAddresses"):
        group.rest.operate("delete the load balancer", "DELETE", _path(group, kind), minutes=15)


def _set_membership(group: ResourceGroup, *, is_member: bool) -> None:
    for machine, interface in scale_sets.network_interfaces(group).items():
        if (changed := _with_membership(interface, pool_id(group), is_member=is_member)) is not None:
            what = f"update the network interface of {machine}"
            group.rest.operate(what, "PUT", interface["id"], body=changed, minutes=15)
            group.report(f"{machine} {'joined' if is_member else 'left'} the load balancer's pool")


def _with_membership(interface: Any, pool: str, *, is_member: bool) -> Any:
    """Return the changed network interface, or None if it needs no change."""
    changed = copy.deepcopy(interface)
    settings = changed["properties"]["ipConfigurations"][0]["properties"]
    pools = settings.get(POOLS) or []
    others = [item for item in pools if item["id"].lower() != pool.lower()]
    if (len(others) < len(pools)) == is_member:
        return None
    settings[POOLS] = [*others, {"id": pool}] if is_member else others
    return changed


def _path(group: ResourceGroup, kind: str) -> str:
    return f"{group.path}/providers/Microsoft.Network/{kind}/{group.cluster}-load-balancer"
