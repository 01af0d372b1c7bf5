"""Parse the flags of `network create`, and `--network` of services (pure).

Validation is in common/validation/network.py.
"""

import csv
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_network

from msgspec.structs import replace

from pyswarm.cli.flags.labels import parse_labels
from pyswarm.cli.flags.merge import Flags, added_by, merged
from pyswarm.common.values.object_name import is_short_id
from pyswarm.common.values.subnets import AnySubnet, parse_address, parse_subnet
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.networks import BRIDGE, OVERLAY, NetworkReference, NetworkSpec, Subnet

_LONG_FORM = "Use NAME, or name=NAME,alias=ALIAS,driver-opt=KEY=VALUE."


def new_network(name: str, flags: Flags) -> NetworkSpec:
    """Return the network that the flags of `network create` describe. Raises InvalidArgument."""
    if not flags["ipv4"]:
        raise InvalidArgument(
            "--ipv4=false is not supported: a container's IPv6 address is derived from its IPv4 address",
            remedy="Remove the flag; with --ipv6, containers get both addresses.",
        )
    if flags["ipam_driver"] != "default":
        raise InvalidArgument(
            f"--ipam-driver {flags['ipam_driver']} is not supported: the managers allocate all addresses",
            remedy=(
                "Remove the flag; use --subnet, --ip-range and --aux-address to control which addresses are allocated."
            ),
        )
    return NetworkSpec(
        name=name,
        labels=parse_labels(flags["label"]),
        driver=_driver(flags),
        options=parse_labels(flags["opt"], what="value of --opt"),
        internal=flags["internal"],
        attachable=flags["attachable"],
        ipv6=flags["ipv6"],
        subnets=parse_subnets(
            split_commas(flags["subnet"]),
            ranges=split_commas(flags["ip_range"]),
            gateways=split_commas(flags["gateway"]),
            auxiliary=parse_labels(flags["aux_address"], what="value of --aux-address"),
        ),
        ipam_options=parse_labels(flags["ipam_opt"], what="value of --ipam-opt"),
        config_only=flags["config_only"],
        config_from=flags["config_from"],
    )


def split_commas(values: Iterable[str]) -> list[str]:
    """Return the values of a flag that may be repeated and comma-separated."""
    return [part.strip() for value in values for part in value.split(",")]


def _driver(flags: Flags) -> str:
    driver: str = flags["driver"]
    if flags["scope"] != "local" or flags["config_only"]:
        return driver
    if driver == OVERLAY:
        raise InvalidArgument(
            "--scope local conflicts with --driver overlay, which spans the cluster",
            remedy="Use --driver bridge for a network that is local to one node.",
        )
    return driver or BRIDGE


def parse_subnets(
    texts: Sequence[str], *, ranges: Sequence[str], gateways: Sequence[str], auxiliary: Mapping[str, str]
) -> tuple[Subnet, ...]:
    """Return the subnets, each with the range, gateway and auxiliary addresses that lie in it; IPv4 first."""
    subnets: dict[int, AnySubnet] = {}
    for subnet in map(parse_subnet, texts):
        if subnet.version in subnets:
            raise InvalidArgument(
                f"--subnet {subnet}: the network already has the IPv{subnet.version} subnet {subnets[subnet.version]}",
                remedy="Specify one subnet per IP version.",
            )
        subnets[subnet.version] = subnet
    range_of = _by_ip_version("--ip-range", [str(parse_subnet(text)) for text in ranges], subnets)
    gateway_of = _by_ip_version("--gateway", [str(parse_address(text)) for text in gateways], subnets)
    aux: dict[int, dict[str, str]] = {version: {} for version in subnets}
    for name, text in auxiliary.items():
        address = str(parse_address(text))
        aux[_version_of("--aux-address", address, subnets)][name] = address
    return tuple(Subnet(str(subnets[v]), range_of.get(v, ""), gateway_of.get(v, ""), aux[v]) for v in sorted(subnets))


def _by_ip_version(flag: str, parts: Sequence[str], subnets: Mapping[int, AnySubnet]) -> dict[int, str]:
    """Return ranges or addresses by the IP version of the subnets that they lie in."""
    by_version: dict[int, str] = {}
    for part in parts:
        version = _version_of(flag, part, subnets)
        if by_version.setdefault(version, part) != part:
            message = f"{flag} {part}: {subnets[version]} already has {by_version[version]}"
            raise InvalidArgument(message, remedy="Specify only one of them.")
    return by_version


def _version_of(flag: str, part: str, subnets: Mapping[int, AnySubnet]) -> int:
    inner = ip_network(part)
    outer = subnets.get(inner.version)
    if outer is None or inner[0] not in outer or inner[-1] not in outer:
        raise InvalidArgument(
            f"no matching subnet for {flag} {part}", remedy="Also specify a --subnet that contains it."
        )
    return inner.version


def parse_network(text: str) -> NetworkReference:
    """Parse a network attachment: `NAME` or `name=NAME,alias=ALIAS,driver-opt=KEY=VALUE`."""
    name, aliases, options = text, [], {}
    if "=" in text:
        name = ""
        for key, value in long_form_fields(text):
            if key == "name":
                name = value
            elif key == "alias":
                aliases.append(value)
            elif key == "driver-opt":
                options.update(parse_labels([value], what="driver-opt"))
            elif key in ("ip", "ip6", "link-local-ip", "mac-address"):
                remedy = "Remove it: each task gets its own addresses, and clients use the service's name."
                raise InvalidArgument(f'network "{text}": {key} is not supported for services', remedy=remedy)
            else:
                raise InvalidArgument(f'network "{text}": unknown option "{key}"', remedy=_LONG_FORM)
    if not name:
        raise InvalidArgument(f'network "{text}" has no name', remedy=_LONG_FORM)
    return NetworkReference(network_name=name, aliases=tuple(dict.fromkeys(aliases)), options=options)


def long_form_fields(text: str) -> list[tuple[str, str]]:
    """Return the pairs in `KEY=VALUE,KEY=VALUE`. Keys may be repeated."""
    try:
        parts = [part.partition("=") for part in next(csv.reader([text]), [])]
    except csv.Error as error:
        raise InvalidArgument(f'network "{text}": {error}', remedy=_LONG_FORM) from error
    if bare_keys := [key for key, equals, _ in parts if not equals]:
        raise InvalidArgument(f'network "{text}": "{bare_keys[0]}" has no value', remedy=_LONG_FORM)
    return [(key.strip().lower(), value.strip()) for key, _, value in parts]


def resolve_network_name(networks: Sequence[NetworkReference], name_or_id: str) -> str:
    """Return the name of the network with this name, id or short id; otherwise `name_or_id` itself."""
    by_name = [use.network_name for use in networks if use.network_name.casefold() == name_or_id.casefold()]
    matches = by_name or [use.network_name for use in networks if is_short_id(name_or_id, use.network_id)]
    return matches[0] if len(matches) == 1 else name_or_id


def with_networks(networks: Sequence[NetworkReference], flags: Flags) -> tuple[NetworkReference, ...]:
    """Apply the flags of create (`network`) or update (`network_add`, `network_rm`) to a service's networks.

    Adding a network that is already present changes its aliases and options, and keeps what only stack files can set.
    """
    existing = {use.network_name: use for use in networks}
    added: dict[str, NetworkReference] = {}
    for use in map(parse_network, added_by(flags, "network")):
        name = resolve_network_name(networks, use.network_name)
        if name in added:
            raise InvalidArgument(
                f"network {name} is specified more than once",
                remedy=f"Specify it once: name={name},alias=ONE,alias=ANOTHER.",
            )
        current = existing.get(name, NetworkReference(network_name=name))
        added[name] = replace(current, aliases=use.aliases, options=use.options)
    changed = merged(networks, added.values(), flags.get("network_rm", ()), lambda use: use.network_name)
    return tuple(sorted(changed, key=lambda use: use.network_name)) if added else changed
