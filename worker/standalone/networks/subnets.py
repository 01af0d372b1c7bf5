"""IPAM for local networks: allocate their subnets (pure). Containers' addresses are allocated in addresses.py."""

from collections.abc import Collection, Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address

from msgspec.structs import replace

from pyswarm.common.node_config.docker_checks import AddressPool
from pyswarm.common.values.subnets import AnySubnet, parse_subnet
from pyswarm.proto.errors import PermissionDenied, ResourceExhausted
from pyswarm.proto.model.networks import NetworkSpec, Subnet

_DEFAULT_POOLS = (
    *(AddressPool(f"172.{second}.0.0/16", 16) for second in range(18, 32)),
    AddressPool("192.168.0.0/16", 20),
)
"""Docker's default pools, except the first subnet, which belongs to its default bridge."""


def allocate_subnets(
    spec: NetworkSpec,
    id: str,
    *,
    taken: Mapping[AnySubnet, str],
    routed: Collection[IPv4Network],
    pools: Sequence[AddressPool] = (),
) -> tuple[Subnet, ...]:
    """Return a new network's subnets with their gateways, IPv4 first. `taken` maps subnets to their networks.

    A requested subnet may lie within one of the host's routes, but must not shadow the whole route. `pools` replace the
    defaults of their IP version. Raises PermissionDenied for an overlap, as Docker does, and ResourceExhausted.
    """
    requested: dict[int, Subnet] = {parse_subnet(entry.subnet).version: entry for entry in spec.subnets}
    for entry in requested.values():
        _check_free(parse_subnet(entry.subnet), taken, routed)
    # The 40 random bits of a unique local prefix (RFC 4193) are taken from the id.
    unique_local = AddressPool(str(IPv6Network((int(f"fd{id[:10]}", 16) << 80, 48))), 64)
    subnets = []
    for version, defaults in ((4, _DEFAULT_POOLS), (6, (unique_local,)))[: 2 if spec.ipv6 else 1]:
        configured = [pool for pool in pools if parse_subnet(pool.base).version == version]
        chosen = requested.get(version) or Subnet(str(_first_free(configured or defaults, [*taken, *routed])))
        subnet = parse_subnet(chosen.subnet)
        subnets.append(replace(chosen, subnet=str(subnet), gateway=str(ip_address(chosen.gateway or subnet[1]))))
    return tuple(subnets)


def _check_free(subnet: AnySubnet, taken: Mapping[AnySubnet, str], routed: Collection[IPv4Network]) -> None:
    others = [(other, f"network {name}") for other, name in taken.items() if _overlap(subnet, other)]
    others += [(o, "a route of this host") for o in routed if _overlap(subnet, o) and o.prefixlen >= subnet.prefixlen]
    if others:
        raise PermissionDenied(
            f"Pool overlaps with other one on this address space: {subnet} and {others[0][0]} of {others[0][1]}",
            remedy="Choose another subnet, or omit it to get a free one.",
        )


def _first_free(pools: Sequence[AddressPool], others: Collection[AnySubnet]) -> AnySubnet:
    """Skip each conflicting range as a whole: a pool may have billions of subnets."""
    for pool in pools:
        base = parse_subnet(pool.base)
        start, step = int(base.network_address), 1 << (base.max_prefixlen - pool.size)
        for other in sorted((net for net in others if _overlap(base, net)), key=lambda net: int(net[0])):
            if int(other[0]) < start + step and start <= int(other[-1]):
                start = (int(other[-1]) // step + 1) * step
        if start <= int(base[-1]):
            return type(base)((start, pool.size))
    raise ResourceExhausted(
        "all predefined address pools have been fully subnetted",
        remedy="Run `pyswarm network prune`, specify a subnet, or set default-address-pools in config.toml.",
    )


def _overlap(first: AnySubnet, second: AnySubnet) -> bool:
    return first.version == second.version and first.overlaps(second)
