"""A network's `Status`: how many addresses of each subnet are in use, and how many can still be allocated (pure)."""

from collections.abc import Iterable
from ipaddress import ip_interface, ip_network
from typing import Any, Final

from pyswarm.common.docker_api.cluster.network_json import with_prefix
from pyswarm.proto.model.network_views import NetworkViewUpdate
from pyswarm.proto.model.networks import Subnet
from pyswarm.proto.model.objects import Network

_COUNT_MAX: Final = (1 << 64) - 1


def status_json(network: Network, view: NetworkViewUpdate, containers: dict[str, Any]) -> dict[str, Any]:
    """`view` has the addresses on a cluster network, and `containers`, as in the response, those on a local one."""
    allocated = (*(entry.address for entry in view.endpoints), *(entry.virtual_address for entry in view.services))
    addresses = [text for address in allocated if address for text in with_prefix(address, network)]
    addresses += [entry[key] for entry in containers.values() for key in ("IPv4Address", "IPv6Address")]
    return {"IPAM": {"Subnets": {net.subnet: _counts(net, addresses) for net in network.subnets if net.subnet}}}


def _counts(subnet: Subnet, addresses: Iterable[str]) -> dict[str, int]:
    """As in Docker, the reserved addresses count as used."""
    whole, pool = (ip_network(text, strict=False) for text in (subnet.subnet, subnet.ip_range or subnet.subnet))
    taken = {ip_interface(text).ip for text in (*addresses, subnet.gateway, *subnet.aux_addresses.values()) if text}
    taken |= {whole.network_address, whole.broadcast_address if whole.version == 4 else whole.network_address}
    available = pool.num_addresses - sum(address in pool for address in taken)
    return {"IPsInUse": sum(address in whole for address in taken), "DynamicIPsAvailable": min(available, _COUNT_MAX)}
