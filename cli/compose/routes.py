"""Parse the routes among a service's `ports`, in short and long syntax. The published ports are in endpoints.py."""

from functools import partial

from msgspec.structs import replace

from pyswarm.cli.compose.document import Node, Scalar, Table, failure
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import PORT, ROUTE
from pyswarm.cli.compose.merge import drop_replaced
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.secrets_configs import DeclaredPayloads, declared_name
from pyswarm.common.validation.routes import route_problems
from pyswarm.common.values.routes import (
    ROUTE_PROTOCOLS,
    is_short_route,
    parse_host,
    parse_path,
    parse_protocol,
    parse_short_route,
    parse_target_port,
    route_key,
)
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.routes import Route

_ROUTE_ONLY_KEYS = ROUTE.supported - PORT.all_keys


def routes_of(service: Section, secrets: DeclaredPayloads, warnings: Warnings) -> tuple[Route, ...]:
    """Return the routes. A later file overrides a route with the same host and path. Raises InvalidStackFile."""
    path = service.name("ports")
    entries = [(node, read_route(node, path, warnings)) for node in service.items("ports") if is_route(node)]
    routes = []
    for node, route in drop_replaced([(entry[0], entry) for entry in entries], lambda entry: route_key(entry[1])):
        if problem := next(route_problems(route), None):
            raise failure(node.location, f"{path}: {problem.message}", problem.remedy)
        name = route.certificate and declared_name(f"{path}.certificate", "secrets", node, route.certificate, secrets)
        routes.append(replace(route, certificate=name))
    return tuple(routes)


def is_route(node: Node) -> bool:
    """Whether an entry of `ports` is meant as a route."""
    if not isinstance(node, Table):
        return isinstance(node, Scalar) and is_short_route(node.text)
    protocol = node.entries.get("protocol")
    has_route_protocol = isinstance(protocol, Scalar) and protocol.text.lower() in ROUTE_PROTOCOLS
    return has_route_protocol or not _ROUTE_ONLY_KEYS.isdisjoint(node.entries)


def read_route(node: Node, path: str, warnings: Warnings) -> Route:
    """Parse an entry for which `is_route` is true. The certificate keeps its name from the file."""
    if isinstance(node, Table):
        return _long_route(Section(node, path), warnings)
    assert isinstance(node, Scalar)
    try:
        return parse_short_route(node.text)
    except InvalidArgument as error:
        raise failure(node.location, f"{path}: {error.message}", error.remedy) from error


def _long_route(entry: Section, warnings: Warnings) -> Route:
    entry.check_keys(ROUTE, warnings)
    for key, remedy in (
        ("host", 'Write host: NAME, or host: "*" with protocol: http for any host.'),
        ("target", "Write target: the port inside the container."),
    ):
        if not entry.text(key):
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
