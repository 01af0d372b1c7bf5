"""Apply `--publish`, `--publish-add` and `--publish-rm` to a service's ports and routes (pure)."""

import re
from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.cli.flags.merge import merged
from pyswarm.cli.flags.values import is_route, parse_publish, parse_route
from pyswarm.common.specs.port_access import Access, labelled_targets, target_of, with_label
from pyswarm.common.values.ports import WILDCARD
from pyswarm.common.values.routes import ANY_HOST, format_address, parse_host, parse_path, route_key
from pyswarm.proto.model.routes import NO_OPTIONS, Route
from pyswarm.proto.model.spec import EndpointSpec, PortConfig, ServiceSpec

_PORT_RANGE = re.compile(r"[0-9\s-]*")
_ROUTE_TARGET = re.compile(r":[0-9]{1,5}/https?$", re.IGNORECASE)


def with_published_flags(spec: ServiceSpec, *, added: Sequence[str], removed: Sequence[str] = ()) -> ServiceSpec:
    """Apply the changes, and keep the labels about the ports' access in step.

    They lose a target that is no longer published. An added port is declared public only by the address 0.0.0.0,
    which also lifts its restriction. The caller then applies `with_wildcards_as_label`.
    """
    if not (added or removed):
        return spec
    endpoint = with_published(spec.endpoint_spec, added=added, removed=removed)
    gone = set(map(target_of, spec.endpoint_spec.ports)) - set(map(target_of, endpoint.ports))
    stale = {access: set(gone) for access in Access}
    for port in _ports_in(added):
        for access in (Access.PRIVATE, Access.LOOPBACK) if port.host_ip == WILDCARD else (Access.PUBLIC,):
            stale[access].add(target_of(port))

    both = replace(spec, endpoint_spec=replace(endpoint, ports=(*spec.endpoint_spec.ports, *endpoint.ports)))
    for access, targets in stale.items():
        both = with_label(both, access, labelled_targets(both, access) - targets)
    return replace(both, endpoint_spec=endpoint)


def with_published(endpoint: EndpointSpec, *, added: Sequence[str], removed: Sequence[str] = ()) -> EndpointSpec:
    """Apply the changes. A new port replaces one with the same published port, and a new route replaces one with the
    same host and path. It keeps the options that it does not name, unless the old route is also removed.
    """
    gone = {entry for text in removed for entry in removed_entries(text, endpoint, added)}
    ports = [port for port in endpoint.ports if port not in gone]
    routes = [route for route in endpoint.routes if route not in gone]
    new_ports = _ports_in(added)
    options = {route_key(route): route.options for route in routes}
    new_routes = []
    for text in filter(is_route, added):
        key = route_key(parse_route(text))
        new_routes.append(parse_route(text, options.get(key, NO_OPTIONS)))
        options[key] = new_routes[-1].options
    return replace(
        endpoint,
        ports=merged(ports, new_ports, (), lambda port: (port.published_port or -port.target_port, port.protocol)),
        routes=merged(routes, new_routes, (), route_key),
    )


def removal_texts(endpoint: EndpointSpec) -> tuple[str, ...]:
    """Return a value of `--publish-rm` for each port and route."""
    ports = (f"{port.published_port}:{port.target_port}/{port.protocol}".removeprefix("0:") for port in endpoint.ports)
    return (*ports, *map(_removal_text, endpoint.routes))


def _removal_text(route: Route) -> str:
    if route.is_exact_path:
        destination = f"target={route.target_port}" if route.target_port else f"redirect={route.options.redirect}"
        return f"host={route.host or ANY_HOST},path={route.path},exact-path,{destination}"
    return format_address(route)


def removed_entries(text: str, endpoint: EndpointSpec, added: Sequence[str] = ()) -> Sequence[PortConfig | Route]:
    """Return the ports or the route that a value of `--publish-rm` means. Raises InvalidArgument.

    `443` means every port with that target, and `8443:443` only that pair. Without such a pair it means a port whose
    number the cluster has chosen, or one that `added` publishes again, so that a command can be repeated.
    """
    host, slash, path = text.partition("/")
    is_address = not ("=" in text or ":" in host or _PORT_RANGE.fullmatch(host) or _ROUTE_TARGET.search(path))
    if is_address or is_route(text):
        key = route_key(Route(parse_host(host), parse_path(slash + path)) if is_address else parse_route(text))
        return [route for route in endpoint.routes if route_key(route) == key]
    named = parse_publish(text)
    pairs, targets = {(p.published_port, p.target_port) for p in named}, {(p.target_port, p.protocol) for p in named}
    ports = [port for port in endpoint.ports if (port.target_port, port.protocol) in targets]
    paired = [p for p in ports if not pairs.isdisjoint({(p.published_port, p.target_port), (0, p.target_port)})]
    in_mode = [port for port in paired if "mode=" in text.lower() and port.publish_mode is named[0].publish_mode]
    added_ports = set(_ports_in(added))
    return in_mode or paired or [port for port in ports if not port.published_port or port in added_ports]


def _ports_in(texts: Sequence[str]) -> list[PortConfig]:
    return [port for text in texts if not is_route(text) for port in parse_publish(text)]
