"""Validate a network's spec, and the cluster's network settings, before they are stored (pure).

The managers check whether a name or a subnet is free, since that depends on the store. A service's network attachments
are validated in network_attachments.py.
"""

import re
from collections.abc import Iterator
from typing import Final

from pyswarm.common.problems import label_problems, problems_from, raise_if_any, size_problems
from pyswarm.common.specs.constraint import parse_constraint
from pyswarm.common.values.subnets import HOST_BITS_MIN, AnySubnet, parse_address, parse_subnet, parse_usable_subnet
from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import InvalidArgument, Problem
from pyswarm.proto.model.networks import (
    BRIDGE,
    BUILT_IN,
    DEFAULT_ADDRESS_POOLS,
    DEFAULT_SUBNET_SIZE,
    INGRESS,
    MTU_OPTION,
    OVERLAY,
    NetworkSpec,
    Subnet,
    virtual_address_key,
)
from pyswarm.proto.model.spec import ClusterSpec

RESERVED_NAMES: Final = (*BUILT_IN, INGRESS, "docker_gwbridge")

NAME_CHARACTERS_MAX: Final = 128
"""Enough for the longest stack name followed by the name of one of its networks."""

MTU_MIN: Final = 68
MTU_MIN_IPV6: Final = 1280
MTU_MAX: Final = 65_535
"""The minimum link MTUs (RFC 791, RFC 8200), and the largest value of a packet's length field."""

NETWORK_BYTES_MAX: Final = 64 * 1024
POOLS_MAX: Final = 64
SUBNET_SIZES: Final = range(8, 32 - HOST_BITS_MIN + 1)
DATA_PATH_PORTS: Final = range(1024, 49152)

_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")
_DERIVED_IPV6_REMEDY: Final = (
    "Remove it: each IPv6 address has the same offset in its subnet as the matching IPv4 address."
)


def validate_network(spec: NetworkSpec, *, is_node_local: bool = False) -> None:
    """Raise `InvalidArgument` that lists all problems of `spec`."""
    problems = network_problems(spec, is_node_local=is_node_local)
    raise_if_any(f"network {spec.name}" if _is_name(spec.name) else "network", problems)


def network_problems(spec: NetworkSpec, *, is_node_local: bool = False) -> Iterator[Problem]:
    """Yield the problems of `spec` one by one, so that the stack file loader can add line numbers.

    Only a node-local network allocates IPv6 addresses independently of IPv4.
    """
    yield from _name_problems(spec.name)
    yield from label_problems(spec.labels)
    if spec.driver not in ("", OVERLAY, BRIDGE):
        yield Problem(
            f"unknown network driver {spec.driver!r}",
            "Use overlay, which spans the nodes, or bridge, which is local to each node.",
        )
    yield from _option_problems(spec)
    yield from _config_problems(spec)
    yield from _subnets_problems(spec, derives_ipv6=not is_node_local)
    yield from size_problems(spec, NETWORK_BYTES_MAX)


def data_path_problems(spec: ClusterSpec) -> Iterator[Problem]:
    """Yield what is wrong with the cluster's network settings."""
    if spec.data_path_port and spec.data_path_port not in DATA_PATH_PORTS:
        remedy = f"Give one from {DATA_PATH_PORTS[0]} to {DATA_PATH_PORTS[-1]}."
        yield Problem(f"invalid data path port {spec.data_path_port}", remedy)
    for constraint in spec.mesh_nodes:
        yield from problems_from(parse_constraint, constraint)
    size = spec.subnet_size or DEFAULT_SUBNET_SIZE
    if size not in SUBNET_SIZES:
        yield Problem(
            f"invalid subnet size /{size}", f"Give a mask length from {SUBNET_SIZES[0]} to {SUBNET_SIZES[-1]}."
        )
    elif len(spec.default_address_pools) > POOLS_MAX:
        yield Problem(f"too many address pools: {len(spec.default_address_pools)}", f"Give at most {POOLS_MAX}.")
    else:
        yield from _pool_problems(spec.default_address_pools or DEFAULT_ADDRESS_POOLS, size)


def _pool_problems(texts: tuple[str, ...], size: int) -> Iterator[Problem]:
    pools: list[AnySubnet] = []
    for text in texts:
        try:
            pool = parse_usable_subnet(text)
        except InvalidArgument as error:
            yield Problem(f"address pool {error.message}", error.remedy)
            continue
        if pool.version != 4:
            yield Problem(
                f"address pool {text} is not IPv4", "Give IPv4 pools: the cluster chooses its IPv6 pool itself."
            )
            continue
        if pool.prefixlen > size:
            yield Problem(
                f"address pool {text} is smaller than one subnet of /{size}",
                f"Give a larger pool, or --default-addr-pool-mask-length {pool.prefixlen} or more.",
            )
        if (other := next((p for p in pools if pool.overlaps(p)), None)) is not None:
            yield Problem(f"address pools {other} and {text} overlap", "Remove the smaller one.")
        pools.append(pool)


def _is_name(name: str) -> bool:
    return len(name) <= NAME_CHARACTERS_MAX and _NAME.fullmatch(name) is not None


def _name_problems(name: str) -> Iterator[Problem]:
    if not name:
        yield Problem("the network name is missing", "Give it a name.")
    elif name.casefold() in RESERVED_NAMES:
        yield Problem(f"{name} is the name of a pre-defined network", "Choose another name.")
    elif not _is_name(name):
        yield Problem(
            f"the network name {name!r} is not valid",
            f"Use up to {NAME_CHARACTERS_MAX} letters, digits, dots, dashes and underscores, a letter or digit first.",
        )


def _option_problems(spec: NetworkSpec) -> Iterator[Problem]:
    if "" in spec.options or "" in spec.ipam_options:
        yield Problem("an option has no name", "Write options as NAME=VALUE.")
    if spec.is_encrypted and spec.driver == BRIDGE:
        yield Problem("a bridge network cannot be encrypted: its packets never leave the node", "Use overlay.")
    if (text := spec.options.get(MTU_OPTION)) is not None:
        mtu, mtu_min = whole_number(text, maximum=MTU_MAX), MTU_MIN_IPV6 if spec.ipv6 else MTU_MIN
        if mtu is None or 0 < mtu < mtu_min:
            yield Problem(
                f"invalid MTU {text!r}", f"Give a number from {mtu_min} to {MTU_MAX}, or omit it to use the nodes' MTU."
            )


def _config_problems(spec: NetworkSpec) -> Iterator[Problem]:
    if spec.config_only and spec.config_from:
        yield Problem(
            "a config-only network cannot take its configuration from another network", "Leave --config-from out."
        )
    elif spec.config_only and (spec.internal or spec.attachable):
        yield Problem(
            "a config-only network cannot be internal or attachable",
            "Set that on the network that is created from it.",
        )
    elif spec.config_from and (spec.subnets or spec.options or spec.ipam_options or spec.ipv6):
        yield Problem(
            f"subnets, options and IPv6 cannot be set: they come from {spec.config_from}",
            "Set them on the config-only network.",
        )


def _subnets_problems(spec: NetworkSpec, *, derives_ipv6: bool) -> Iterator[Problem]:
    gateway_offsets = {4: 1}  # the gateway's offset in its subnet, by IP version
    families: set[int] = set()
    for config in spec.subnets:
        if not config.subnet:
            yield Problem("a range, gateway or auxiliary address has no subnet", "Add the subnet that contains it.")
            continue
        try:
            subnet = parse_usable_subnet(config.subnet)
            _check_subnet_addresses(config, subnet, derives_ipv6=derives_ipv6)
        except InvalidArgument as error:
            yield Problem(error.message, error.remedy)
            continue
        if subnet.version in families:
            yield Problem(
                f"only one IPv{subnet.version} subnet is allowed", "Give a single subnet that is large enough."
            )
        families.add(subnet.version)
        if config.gateway:
            gateway_offsets[subnet.version] = int(parse_address(config.gateway)) - int(subnet.network_address)
    if 6 in families and not spec.ipv6:
        yield Problem("it has an IPv6 subnet, but IPv6 is disabled", "Enable it: --ipv6, or `enable_ipv6: true`.")
    if derives_ipv6 and gateway_offsets.get(6, gateway_offsets[4]) != gateway_offsets[4]:
        yield Problem("the IPv6 gateway does not match the IPv4 gateway", _DERIVED_IPV6_REMEDY)


def _check_subnet_addresses(config: Subnet, subnet: AnySubnet, *, derives_ipv6: bool) -> None:
    """Raise InvalidArgument for a range or an address that is outside its subnet."""
    if derives_ipv6 and subnet.version == 6 and (config.ip_range or config.aux_addresses):
        raise InvalidArgument(
            f"{subnet} has a range or auxiliary addresses, which are supported only for IPv4",
            remedy=_DERIVED_IPV6_REMEDY,
        )
    if config.ip_range:
        ip_range = parse_subnet(config.ip_range)
        if ip_range.network_address not in subnet or ip_range.prefixlen < subnet.prefixlen:
            raise InvalidArgument(
                f"the range {ip_range} is not within {subnet}", remedy="Give a range inside the subnet."
            )
    used: dict[int, str] = {}
    addresses = [("the gateway", config.gateway or str(subnet[1]))]
    for what, text in addresses + [(_describe_auxiliary(key), ip) for key, ip in config.aux_addresses.items()]:
        address = parse_address(text)
        if address not in subnet or address in (subnet.network_address, subnet.broadcast_address):
            raise InvalidArgument(
                f"{what}, {text}, is not a host address in {subnet}",
                remedy=f"Give one from {subnet[1]} to {subnet[-2]}.",
            )
        if (other := used.setdefault(int(address), what)) != what:
            raise InvalidArgument(f"{other} and {what} are both {text}", remedy="Give each a different address.")


def _describe_auxiliary(key: str) -> str:
    service_name = key.removeprefix(virtual_address_key(""))
    return f"the auxiliary address {key}" if service_name == key else f"the ipv4_address of {service_name}"
