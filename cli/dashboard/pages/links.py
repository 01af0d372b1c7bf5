"""Links to published ports and routes, at the addresses where the user's browser reaches them."""

import ipaddress
from collections.abc import Iterable
from typing import Any, Final

import htpy as h

from pyswarm.cli.dashboard.records import ClusterView, PortAccess, Query, RoutesQuery
from pyswarm.cli.view.services.ports import is_localhost, restriction_of, route_url
from pyswarm.cli.view.services.service_rows import ports_of
from pyswarm.common.values.routes import format_address, is_wildcard
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import PortConfig
from pyswarm.proto.model.states import NodeState, PublishMode

_WEB_SCHEMES: Final = {80: "http", 3000: "http", 8000: "http", 8080: "http", 443: "https", 8443: "https"}
"""A spec does not say which ports serve HTTP, so only these well-known container ports are shown as links."""
_SEALED: Final = "The lab is sealed, so this machine reaches none of its ports. Start it with --uplink."
_PRIVATE: Final = "Reachable only from private addresses and the nodes"
_ON_LOOPBACK: Final = "Reachable only on the nodes, and with pyswarm service port-forward"


def needs(services: Iterable[Service]) -> list[Query[Any]]:
    """Return the queries of `endpoint_links`: a service's spec lacks the port on which the proxy serves its routes."""
    return [RoutesQuery()] if any(service.spec.endpoint_spec.routes for service in services) else []


def endpoint_links(view: ClusterView, service: Service, *, limit: int) -> h.Node:
    """Return the routes and the published ports."""
    ports = [port for port in ports_of(service) if port.published_port]
    routes = service.spec.endpoint_spec.routes
    if not (total := len(routes) + len(ports)):
        return None

    links = [route_link(route, _proxy_port(view, route.protocol), view.port_access) for route in routes[:limit]]
    links += [_port_link(view, port) for port in ports[:limit]]
    return h.span(".ports")[links[:limit], h.span(".muted")[f"+{total - limit}"] if total > limit else None]


def route_link(route: Route, proxy_port: int, access: PortAccess) -> h.Node:
    text = format_address(route)
    if access == "sealed lab":
        return h.span(title=_SEALED)[text]
    if not route.host or is_wildcard(route.host) or route.protocol not in ("https", "http"):
        return h.span[text]

    url = route_url(route, proxy_port)
    if access == "lab" and not is_localhost(route.host):
        return _link(url, text, title=f"{url} leads to the lab only if /etc/hosts maps its name to 127.0.0.1")
    return _link(url, text, title=url)


def _proxy_port(view: ClusterView, protocol: str) -> int:
    """Return 0 if it is not known."""
    overview = view.result(RoutesQuery()).value
    reports = overview.routes if overview else ()
    return next((report.published_port for report in reports if report.route.protocol == protocol), 0)


def _port_link(view: ClusterView, port: PortConfig) -> h.Node:
    text = f"{port.published_port} → {port.target_port}" + ("" if port.protocol == "tcp" else f"/{port.protocol}")
    if restriction := restriction_of(port):
        text = f"{restriction}:{text}"

    if view.port_access == "sealed lab":
        return h.span(title=_SEALED)[text]
    if view.port_access == "lab":
        host = "127.0.0.1"  # the uplink forwards every published port
    elif port.host_ip:
        return h.span(title=_ON_LOOPBACK)[text]
    elif port.is_private:
        return h.span(title=_PRIVATE)[text]
    else:
        host = _mesh_host(view) if port.publish_mode is PublishMode.INGRESS else ""

    scheme = _WEB_SCHEMES.get(port.target_port)
    if not (scheme and host and port.protocol == "tcp"):
        return h.span[text]
    url = f"{scheme}://{host}:{port.published_port}/"
    return _link(url, text, title=url)


def _mesh_host(view: ClusterView) -> str:
    """Return a ready node's address as the host of a URL, or "". The routing mesh serves published ports there."""
    node = next((node for node in view.nodes.values() if node.status.state is NodeState.READY), None)
    try:
        address = ipaddress.ip_address(node.status.addr if node else "")
    except ValueError:
        return ""
    return f"[{address}]" if address.version == 6 else str(address)


def _link(url: str, text: str, *, title: str) -> h.Node:
    return h.a(".external", href=url, title=title, target="_blank", rel="noopener noreferrer")[text]
