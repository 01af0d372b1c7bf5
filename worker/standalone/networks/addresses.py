"""IPAM for local networks: allocate containers' addresses in their subnets (pure)."""

from collections.abc import Container, Iterable, Iterator
from ipaddress import IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network

from pyswarm.common.values.network_address import derive_ipv6
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.proto.errors import AlreadyExists, InvalidArgument, ResourceExhausted
from pyswarm.proto.model.networks import Subnet
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.standalone import StandaloneEndpoint, StandaloneSpec


def requested_address(network: Network, endpoint: StandaloneEndpoint) -> str:
    """Return the IPv4 address that an endpoint asks for, "" for none. Raises InvalidArgument.

    On a cluster's network, an IPv6 address stands for the IPv4 address at the same offset.
    """
    name, subnet, address = network.spec.name, IPv4Network(network.subnets[0].subnet), endpoint.address
    if address and not _is_host_address(address, network.subnets[0]):
        raise _outside_subnets_error(address, network)
    if not endpoint.address6:
        return address
    if len(network.subnets) < 2 or not _is_host_address(endpoint.address6, network.subnets[1]):
        raise _outside_subnets_error(endpoint.address6, network)
    if is_standalone_id(network.id):
        return address
    subnet6 = IPv6Network(network.subnets[1].subnet)
    offset = int(IPv6Address(endpoint.address6)) - int(subnet6.network_address)
    if not 0 < offset < subnet.num_addresses - 1 or address not in ("", str(subnet[offset])):
        example = derive_ipv6(address or str(subnet[2]), subnet=str(subnet), subnet6=str(subnet6))
        raise InvalidArgument(
            f"the address {endpoint.address6} on network {name} is not supported: its offset in "
            f"{subnet6} must equal the offset of the container's IPv4 address in {subnet}",
            remedy=f"Use {example}, or specify only the IPv4 address.",
        )
    return str(subnet[offset])


def reserved_addresses(network: Network, specs: Iterable[StandaloneSpec]) -> set[str]:
    """Return the addresses that these containers request on a network, whether or not they run."""
    name = network.spec.name.casefold()
    endpoints = (endpoint for spec in specs for endpoint in spec.endpoints if endpoint.address or endpoint.address6)
    on_network = (endpoint for endpoint in endpoints if endpoint.network.casefold() == name)
    return {address for endpoint in on_network for address in (endpoint.address, endpoint.address6) if address}


def address_on(
    network: Network, endpoint: StandaloneEndpoint, used: Container[str], reserved: Container[str] = ()
) -> str:
    """Return the requested IPv4 address, or else the lowest that is neither `used` nor `reserved`.

    A reserved address may be requested again, because Compose creates a replacement before removing the original.
    Raises InvalidArgument, AlreadyExists, ResourceExhausted.
    """
    return _allocate(network, network.subnets[0], requested_address(network, endpoint), (), used, reserved)


def address6_on(
    network: Network, endpoint: StandaloneEndpoint, address: str, used: Container[str], reserved: Container[str] = ()
) -> str:
    """Like `address_on`, for IPv6. Prefers the address derived from the IPv4 `address`, and returns "" if chosen."""
    if len(network.subnets) < 2:
        return ""
    subnet4, subnet6 = network.subnets
    derived = derive_ipv6(address, subnet=subnet4.subnet, subnet6=subnet6.subnet)
    preferred = [derived] if ip_address(derived) in ip_network(subnet6.ip_range or subnet6.subnet) else []
    chosen = _allocate(network, subnet6, endpoint.address6, preferred, used, reserved)
    return "" if chosen == derived else chosen


def _allocate(
    network: Network,
    subnet: Subnet,
    requested: str,
    preferred: Iterable[str],
    used: Container[str],
    reserved: Container[str],
) -> str:
    name = network.spec.name
    excluded = {str(ip_address(ip)) for ip in (subnet.gateway, *subnet.aux_addresses.values()) if ip}
    if requested in excluded or requested in used:
        raise AlreadyExists(
            f"Address already in use: {requested} on network {name}",
            remedy="Choose another address, or omit it to get a free one.",
        )
    if requested:
        return requested
    for candidates in (preferred, _host_addresses(subnet)):
        for ip in candidates:
            if ip not in used and ip not in excluded and ip not in reserved:
                return ip
    pool = ip_network(subnet.ip_range or subnet.subnet)
    raise ResourceExhausted(
        f"no available IPv{pool.version} addresses on this network's address pools: {name} ({pool})",
        remedy="Stop some of its containers, remove stopped ones that request an address, or use a larger subnet.",
    )


def _host_addresses(subnet: Subnet) -> Iterator[str]:
    network = ip_network(subnet.subnet)
    reserved = (network.network_address, network.broadcast_address)
    return (str(ip) for ip in ip_network(subnet.ip_range or subnet.subnet) if ip not in reserved)


def _is_host_address(text: str, subnet: Subnet) -> bool:
    address, network = ip_address(text), ip_network(subnet.subnet)
    return address in network and address not in (network.network_address, network.broadcast_address)


def _outside_subnets_error(address: str, network: Network) -> InvalidArgument:
    return InvalidArgument(
        f"invalid address {address}: it does not belong to any of this network's subnets",
        remedy=f"Network {network.spec.name} has {' and '.join(subnet.subnet for subnet in network.subnets)}.",
    )
