"""The rules for the settings that put the proxy behind another one: trusted proxies and its ports (pure).

haproxy/forwarding.py turns these settings into HAProxy's rules, and checks.py keeps services off the ports.
"""

from collections.abc import Collection, Iterator
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final

from pyswarm.common.problems import problems_from
from pyswarm.common.values.route_options import parse_network
from pyswarm.manager.core.references.proxy_network import has_routes, proxy_settings
from pyswarm.manager.features.routes.table import proxy_ports
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.model.routes import PROXY_NAME, STANDARD_PORTS, ProxySpec
from pyswarm.proto.ports import API_PORT, BOOTSTRAP_PORT, LAYERS_PORT, RAFT_PORT

TRUSTED_PROXIES_MAX: Final = 1000

_PREFIX_LENGTH_MIN: Final = 7
"""The widest private network is fc00::/7."""

_NEVER_TRUSTED: Final[dict[IPv4Network | IPv6Network, str]] = {
    IPv4Network("240.0.0.0/4"): "the addresses that the routing mesh gives to clients",
    IPv6Network("::ffff:0:0/96"): "IPv4 addresses in IPv6 notation",
}
_DEFAULT_BRIDGE_SUBNETS: Final = (IPv4Network("172.30.0.0/16"), IPv6Network("fd70:7377::/32"))
_CLUSTER_PORTS: Final = (API_PORT, BOOTSTRAP_PORT, RAFT_PORT, LAYERS_PORT)


def front_problems(settings: ProxySpec, manager_ports: Collection[int]) -> Iterator[Problem]:
    """The default ports stay reserved beside the `manager_ports` in use, so that the cluster can return to them."""
    reserved = {*_CLUSTER_PORTS, *manager_ports}
    if len(settings.trusted_proxies) > TRUSTED_PROXIES_MAX:
        yield Problem(f"there are more than {TRUSTED_PROXIES_MAX:,} trusted proxies", "Combine them into networks.")
    for text in settings.trusted_proxies[:TRUSTED_PROXIES_MAX]:
        yield from list(problems_from(parse_network, text)) or _trust_problems(text)
    if settings.accepts_proxy_protocol and not settings.trusted_proxies:
        yield Problem(
            "the PROXY protocol is accepted only from trusted proxies, and there are none",
            "Name the load balancer's addresses with --trusted-proxies, or add --proxy-protocol=false.",
        )
    ports = proxy_ports(settings)
    for protocol, port in ports.items():
        if not 0 < port <= 65535 or port in reserved:
            reason = "is used by pyswarm itself" if port in reserved else "is not between 1 and 65535"
            yield Problem(f"the {protocol.upper()} port {port} {reason}", f"Choose another --{protocol}-port.")
    if ports["http"] == ports["https"]:
        yield Problem(f"HTTP and HTTPS would share port {ports['http']}", "Give each a port of its own.")


def front_warnings(snapshot: Snapshot, fields: Collection[str]) -> Iterator[str]:
    """Yield what the admin who has set these fields must know, each with its remedy on a second line."""
    settings = proxy_settings(snapshot)
    if {"trusted_proxies", "accepts_proxy_protocol"} & set(fields) and (own := _trusted_own_address(snapshot)):
        refusal = ", and their requests without a PROXY header fail" if settings.accepts_proxy_protocol else ""
        yield (
            f"the trusted proxies include {own}, so containers and programs on the cluster's nodes can claim any "
            f"client address, also to pass an allow list{refusal}\n"
            "Unless the front proxy runs in the cluster, trust only its own addresses."
        )
    if "http_port" in fields and (port := proxy_ports(settings)["http"]) != STANDARD_PORTS["http"]:
        yield (
            "an ACME server still validates on port 80\n"
            f"Have the program on port 80 forward the routes' hosts, with /.well-known/acme-challenge/, to port {port}."
        )
    if {"http_port", "https_port"} & set(fields) and has_routes(snapshot):
        yield (
            "ports that the proxy gives up take no new connections\n"
            f"`pyswarm service ps {PROXY_NAME}` shows its tasks being replaced."
        )


def _trust_problems(text: str) -> Iterator[Problem]:
    if str(network := ip_network(parse_network(text))) != text:
        yield Problem(f"the trusted proxy {text!r} is not in normalized CIDR notation", f"Write {network}.")
    remedy = "Name only the addresses from which your CDN or load balancer connects."
    if network.prefixlen < _PREFIX_LENGTH_MIN:
        yield Problem(f"trusting {network} would let clients on the internet claim any address", remedy)
        return
    for reserved, description in _NEVER_TRUSTED.items():
        if network.version == reserved.version and network.overlaps(reserved):
            yield Problem(f"{network} cannot be trusted: it overlaps {reserved}, {description}", remedy)


def _trusted_own_address(snapshot: Snapshot) -> str:
    """Describe an address of the cluster itself that is trusted, or return ""."""
    trusted = [ip_network(text) for text in proxy_settings(snapshot).trusted_proxies]
    for node in snapshot.nodes():
        data_path = node.description.data_path or DataPath()
        for address in filter(None, (node.status.addr, data_path.address, data_path.local_address)):
            if not list(problems_from(parse_network, address)) and any(ip_address(address) in net for net in trusted):
                return f"{address} (node {node.description.hostname or node.id})"
    for subnet in _DEFAULT_BRIDGE_SUBNETS:
        if any(network.version == subnet.version and network.overlaps(subnet) for network in trusted):
            return f"addresses of the nodes' bridge, {subnet}"
    return ""
