"""A stored network in the form that Docker's JSON for services and tasks uses."""

from collections.abc import Sequence
from typing import Final

from pyswarm.common.docker_api.cluster.meta_json import Json
from pyswarm.common.values.network_address import derive_ipv6
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.proto.model.networks import BUILT_IN, OVERLAY, Subnet
from pyswarm.proto.model.objects import Network

NO_DRIVER: Final = "null"


def stored_network_json(network: Network) -> Json:
    """Return a network in the form that it has within a task."""
    spec = network.spec
    driver = {"Name": driver_of(network), "Options": dict(spec.options)}
    return {
        "Spec": {
            "Name": spec.name,
            "Labels": dict(spec.labels),
            "DriverConfiguration": driver,
            "IPv6Enabled": spec.ipv6,
            "Internal": spec.internal,
            "Attachable": spec.attachable,
            "Scope": scope_of(network),
        },
        "DriverState": driver,
        "IPAMOptions": {"Driver": {"Name": "default"}, "Configs": [subnet_json(subnet) for subnet in network.subnets]},
    }


def with_prefix(address: str, network: Network | None) -> Sequence[str]:
    """Return an address with its prefix length, and the derived IPv6 address if the network has IPv6."""
    subnets = [item.subnet for item in network.subnets] if network is not None else []
    if not address or not subnets:
        return [address]
    addresses6 = [derive_ipv6(address, subnet=subnets[0], subnet6=subnet6) for subnet6 in subnets[1:]]
    return [f"{item}/{subnet.partition('/')[2]}" for item, subnet in zip((address, *addresses6), subnets, strict=True)]


def driver_of(network: Network) -> str:
    return NO_DRIVER if network.spec.config_only else network.spec.driver or OVERLAY


def scope_of(network: Network) -> str:
    """Return the network's scope. Docker reports a config-only network as local."""
    return "local" if is_standalone_id(network.id) or network.id in BUILT_IN or network.spec.config_only else "swarm"


def subnet_json(subnet: Subnet) -> Json:
    fields = {
        "Subnet": subnet.subnet,
        "IPRange": subnet.ip_range,
        "Gateway": subnet.gateway,
        "AuxiliaryAddresses": dict(subnet.aux_addresses),
    }
    return {name: value for name, value in fields.items() if value}
