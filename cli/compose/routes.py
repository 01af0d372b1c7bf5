"""Parse the routes among a service's `ports`, in short and long syntax. The published ports are in endpoints.py."""

from functools import partial
from typing import Any

from msgspec.structs import replace

from pyswarm.cli.compose.document import Node, Scalar, Table, failure, located
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import PORT, ROUTE
from pyswarm.cli.compose.merge import drop_replaced
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.secrets_configs import DeclaredPayloads, declared_name
from pyswarm.common.validation.routes import route_problems
from pyswarm.common.values.route_options import SWITCH_OPTIONS, VALUE_OPTIONS, lost_protection, parse_network
from pyswarm.common.values.routes import (
    ROUTE_PROTOCOLS,
    format_address,
    is_short_route,
    parse_host,
    parse_path,
    parse_protocol,
    parse_short_route,
    parse_target_port,
    route_key,
)
from pyswarm.proto.model.routes import NO_INHERITANCE, ResponseHeader, Route, RouteOptions

_ROUTE_ONLY_KEYS = ROUTE.supported - PORT.all_keys


def routes_of(service: Section, secrets: DeclaredPayloads, warnings: Warnings) -> tuple[Route, ...]:
    """Return the routes. A later file overrides a route with the same host and path. Raises InvalidStackFile."""
    path = service.name("ports")
    entries = [(node, _route_with_options(node, path, warnings)) for node in service.items("ports") if is_route(node)]
    protected = [route for _, route in entries if route.options.is_protected or route.options.inherits]
    routes = []
    for node, route in drop_replaced([(entry[0], entry) for entry in entries], lambda entry: route_key(entry[1])):
        if problem := next(route_problems(route), None):
            raise failure(node.location, f"{path}: {problem.message}", problem.remedy)
        name = route.certificate and declared_name(f"{path}.certificate", "secrets", node, route.certificate, secrets)
        users = route.options.basic_auth
        users = users and declared_name(f"{path}.basic_auth", "secrets", node, users, secrets)
        routes.append(replace(route, certificate=name, options=replace(route.options, basic_auth=users)))
    if protected:
        _check_keeps_protection(path, protected, entries)
    return tuple(routes)


def _check_keeps_protection(path: str, protected: list[Route], entries: list[tuple[Node, Route]]) -> None:
    last_entries = {route_key(route): (node, route) for node, route in entries}
    for earlier in protected:
        node, route = last_entries[route_key(earlier)]
        keys = " and ".join(lost_protection(earlier.options, route.options))
        if keys and route.options.inherit != NO_INHERITANCE:
            raise failure(
                node.location,
                f"{path}: route {format_address(route)} would lose its {keys}: "
                "this entry replaces the earlier file's route with all its options",
                f"Repeat {keys} in this entry. If that is meant, add inherit: false.",
            )


def is_route(node: Node) -> bool:
    """Whether an entry of `ports` is meant as a route."""
    if not isinstance(node, Table):
        return isinstance(node, Scalar) and is_short_route(node.text)
    protocol = node.entries.get("protocol")
    has_route_protocol = isinstance(protocol, Scalar) and protocol.text.lower() in ROUTE_PROTOCOLS
    return has_route_protocol or not _ROUTE_ONLY_KEYS.isdisjoint(node.entries)


def read_route(node: Node, path: str, warnings: Warnings) -> Route:
    """Parse an entry for which `is_route` is true, without options. The certificate keeps its name from the file."""
    if isinstance(node, Table):
        return _long_route(Section(node, path), warnings)
    assert isinstance(node, Scalar)
    with located(node.location, path):
        return parse_short_route(node.text)


def _long_route(entry: Section, warnings: Warnings) -> Route:
    entry.check_keys(ROUTE, warnings)
    for key, remedy in (
        ("host", 'Write host: NAME, or host: "*" with protocol: http for any host.'),
        ("target", "Write target: the port inside the container."),
    ):
        if not entry.text(key) and (key == "host" or entry.is_blank("redirect")):
            raise failure(entry.location, f"{entry.path}: a route has no {key}", remedy)
    is_exact = entry.flag("exact_path")
    return Route(
        host=entry.parsed("host", parse_host, ""),
        path=entry.parsed("path", partial(parse_path, is_exact=is_exact), "/" if is_exact else ""),
        target_port=entry.parsed("target", parse_target_port, 0),
        protocol=entry.parsed("protocol", parse_protocol, "https"),
        certificate=entry.text("certificate"),
        is_exact_path=is_exact,
    )


def _route_with_options(node: Node, path: str, warnings: Warnings) -> Route:
    route = read_route(node, path, warnings)
    return replace(route, options=_options(Section(node, path))) if isinstance(node, Table) else route


def _options(entry: Section) -> RouteOptions:
    for key in ("basic_auth", "allow", "inherit"):
        has_value = entry.items(key) if key == "allow" else not entry.is_blank(key)
        if key in entry.table.entries and not has_value:
            message = f"{entry.name(key)} is empty, so the route would be open to everyone"
            raise failure(entry.table.keys[key], message, "Give it a value, or remove the key for a public route.")
    values: dict[str, Any] = {key: entry.flag(key) for key in SWITCH_OPTIONS}
    for key, option in VALUE_OPTIONS.items():
        if not entry.is_blank(key):
            values[option.field] = entry.parsed(key, option.parse, None)
    networks = []
    for item in entry.items("allow"):
        text = entry.text_of("allow", item)
        with located(item.location, entry.name("allow")):
            networks.append(parse_network(text))
    headers = tuple(ResponseHeader(name, value or "") for name, value, _ in entry.pairs("response_headers"))
    return RouteOptions(allow=tuple(dict.fromkeys(networks)), response_headers=headers, **values)
