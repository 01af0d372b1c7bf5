"""Apply `--publish`, `--publish-add` and `--publish-rm` to a service's ports and routes (pure)."""

import re
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from pyswarm.cli.flags.merge import merged
from pyswarm.cli.flags.values import is_route, parse_publish, parse_route
from pyswarm.common.values.routes import ANY_HOST, format_address, parse_host, parse_path, route_key
from pyswarm.proto.model.routes import NO_OPTIONS, Route
from pyswarm.proto.model.spec import EndpointSpec, PortConfig

_PORT_RANGE = re.compile(r"[0-9\s-]*")
_ROUTE_TARGET = re.compile(r":[0-9]{1,5}/https?$", re.IGNORECASE)


def with_published(endpoint: EndpointSpec, *, added: Sequence[str], removed: Sequence[str] = ()) -> EndpointSpec:
    """Apply the changes. A new port replaces one with the same published port, and a new route replaces one with the
    same host and path. It keeps the options that it does not name, unless the old route is also removed.
    """
    tests = list(map(removal_test, removed))
    ports = [port for port in endpoint.ports if not any(test(port) for test in tests)]
    routes = [route for route in endpoint.routes if not any(test(route) for test in tests)]
    new_ports = [port for text in added if not is_route(text) for port in parse_publish(text)]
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


def removal_test(text: str) -> Callable[[PortConfig | Route], bool]:
    """Return a test for the entries that have all that a value of `--publish-rm` names. Raises InvalidArgument.

    `443` matches every port with that target, and `8443:443` only that pair.
    """
    host, slash, path = text.partition("/")
    if not ("=" in text or ":" in host or _PORT_RANGE.fullmatch(host) or _ROUTE_TARGET.search(path)):
        key = route_key(Route(parse_host(host), parse_path(slash + path)))
        return lambda entry: isinstance(entry, Route) and route_key(entry) == key
    named = {part.partition("=")[0].strip().lower() for part in text.split(",")}
    if is_route(text):
        route, has_protocol = parse_route(text), "=" not in text or "protocol" in named
        return lambda entry: (
            isinstance(entry, Route)
            and (route_key(entry), entry.target_port) == (route_key(route), route.target_port)
            and (entry.protocol == route.protocol or not has_protocol)
        )
    ports = parse_publish(text)
    pairs = {(port.published_port, port.target_port) for port in ports}
    return lambda entry: (
        isinstance(entry, PortConfig)
        and not pairs.isdisjoint({(entry.published_port, entry.target_port), (0, entry.target_port)})
        and entry.protocol == ports[0].protocol
        and (entry.publish_mode is ports[0].publish_mode or "mode" not in named)
        and ports[0].name in ("", entry.name)
    )
