"""`network ls`, and the networks in `container inspect`, under Docker's names (pure)."""

from collections.abc import Collection, Iterable
from datetime import UTC, datetime
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from pyswarm.cli.view.table import SHORT_ID, Column, Row, column
from pyswarm.common.docker_api.cluster.network_json import driver_of, scope_of, with_prefix
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.networks import matching_networks
from pyswarm.common.values.human import natural_key
from pyswarm.proto.model.objects import Network

Json = dict[str, Any]

NETWORK_COLUMNS = (
    column("NETWORK ID", "ID"),
    column("NAME", "Name"),
    column("DRIVER", "Driver"),
    column("SCOPE", "Scope"),
)
TEMPLATE_COLUMNS: tuple[Column, ...] = (column("IPV4", "IPv4"), column("IPV6", "IPv6"))
"""Columns that only a template can select, and whose header cannot be derived from their key."""


def filter_networks(networks: Iterable[Network], filters: Filters, *, used: Collection[str]) -> list[Network]:
    """Return the matching networks, sorted by name. Names and ids match by substring, as in Docker."""
    return sorted(matching_networks(networks, filters, used=used), key=lambda network: natural_key(network.spec.name))


def network_row(network: Network, *, no_trunc: bool = False) -> Row:
    spec = network.spec
    created = datetime.fromtimestamp(network.created_at, UTC)
    return {
        "CreatedAt": f"{created:%Y-%m-%d %H:%M:%S.%f} +0000 UTC",
        "Driver": driver_of(network),
        "ID": network.id if no_trunc else network.id[:SHORT_ID],
        "IPv4": "true",
        "IPv6": str(spec.ipv6).lower(),
        "Internal": str(spec.internal).lower(),
        "Labels": ",".join(f"{key}={value}" for key, value in sorted(spec.labels.items())),
        "Name": spec.name,
        "Scope": scope_of(network),
    }


def memberships_json(networks: Iterable[Network], addresses: Collection[str]) -> Json:
    """Return, by name, the networks that contain a container's addresses. Stored subnets never overlap."""
    parsed = [IPv4Address(address) for address in addresses]
    subnets = [(n, IPv4Network(n.subnets[0].subnet)) for n in networks if n.subnets and not n.spec.config_only]
    return {n.spec.name: membership_json(n, str(a)) for n, subnet in subnets for a in parsed if a in subnet}


def membership_json(network: Network, address: str) -> Json:
    """Return an entry of a container's `NetworkSettings.Networks`."""
    (_, _, length), (ipv6, _, length6) = (cidr.partition("/") for cidr in (*with_prefix(address, network), "")[:2])
    gateway, gateway6 = (*(subnet.gateway for subnet in network.subnets), "", "")[:2]
    return {
        "NetworkID": network.id,
        "Gateway": gateway,
        "IPAddress": address,
        "IPPrefixLen": int(length or 0),
        "IPv6Gateway": gateway6,
        "GlobalIPv6Address": ipv6,
        "GlobalIPv6PrefixLen": int(length6 or 0),
    }
