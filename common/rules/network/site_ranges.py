"""Guess the private ranges around the nodes, and find the cluster networks that hide a part of them (pure).

A machine has a route only to its own subnet, and reaches the rest of its VPC through the default route. VPCs are
usually a /16, so the /16 around each of a node's private routes and addresses counts as its site's range.
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from ipaddress import IPv4Network
from typing import Final

from pyswarm.common.rules.node_names import node_name
from pyswarm.proto.model.networks import DEFAULT_ADDRESS_POOLS, PROXY_NETWORK_ID, DataPath
from pyswarm.proto.model.objects import STACK_LABEL, Network, Node
from pyswarm.proto.model.spec import ClusterSpec

SiteRanges = Mapping[IPv4Network, Mapping[IPv4Network, str]]
"""For each site's range, the routes and addresses in it, each with the name of a node that has it."""

_SITE_PREFIX_LENGTH: Final = 16
_PARSE_CACHE_SIZE: Final = 16_384


def site_ranges(nodes: Iterable[Node]) -> SiteRanges:
    names: dict[str, str] = {}
    for node in nodes:
        path = node.description.data_path or DataPath()
        texts = (*path.routed, path.local_address, path.address, node.status.addr)
        names.update((text, node_name(node)) for text in texts if text not in names and not node.status.has_left)
    sites: dict[IPv4Network, dict[IPv4Network, str]] = {}
    for text, name in names.items():
        if (parsed := _site_and_route(text)) is not None:
            sites.setdefault(parsed[0], {})[parsed[1]] = name
    return sites


def hidden_range_problems(
    networks: Iterable[Network], nodes: Iterable[Node], spec: ClusterSpec
) -> list[tuple[str, str]]:
    sites = site_ranges(nodes)
    return [problem for network in networks if (problem := hidden_range_problem(network, sites, spec))]


def hidden_range_problem(network: Network, sites: SiteRanges, spec: ClusterSpec) -> tuple[str, str] | None:
    """Return a message and a remedy if the network's automatically allocated subnet probably hides other hosts.

    Whoever sets a pool knows the site's ranges, so only an overlap with a node's route counts inside such a pool.
    """
    if not network.subnets or any(":" not in requested.subnet for requested in network.spec.subnets):
        return None
    subnet = IPv4Network(network.subnets[0].subnet)
    pools = () if has_default_pools(spec) else spec.default_address_pools
    is_in_set_pool = any(subnet.subnet_of(IPv4Network(pool, strict=False)) for pool in pools)
    for site in filter(subnet.overlaps, sites):
        for route, name in sites[site].items():
            if not is_in_set_pool or subnet.overlaps(route):
                message = (
                    f"network {network.spec.name} probably hides part of the private network of node {name}, which "
                    f"uses {route}: its containers cannot reach other hosts in {subnet}"
                )
                return message, f"If they have to, {_remedy(network)}"
    return None


def has_default_pools(spec: ClusterSpec) -> bool:
    return spec.default_address_pools in ((), DEFAULT_ADDRESS_POOLS)


def _remedy(network: Network) -> str:
    if network.id == PROXY_NETWORK_ID:
        return "see Addresses in docs/reference/networking.md: the proxy's network can only be replaced without routes."
    removal = f"Then run `pyswarm network rm {network.spec.name}`."
    if STACK_LABEL in network.spec.labels:
        return (
            "give the network a new name in the stack file, as in `networks: {default: {name: NEW}}`, and deploy "
            f"again. That replaces the services' tasks, and keeps their named volumes. {removal}"
        )
    return (
        "create another network with the same options, and move each service to it: "
        f"`pyswarm service update --network-add NEW --network-rm {network.spec.name} SERVICE`. {removal}"
    )


@lru_cache(maxsize=_PARSE_CACHE_SIZE)
def _site_and_route(text: str) -> tuple[IPv4Network, IPv4Network] | None:
    """Return None for anything but a private IPv4 address or subnet within one site."""
    try:
        route = IPv4Network(text, strict=False)
    except ValueError:
        return None
    if route.is_global or route.prefixlen < _SITE_PREFIX_LENGTH:
        return None
    return route.supernet(new_prefix=_SITE_PREFIX_LENGTH), route
