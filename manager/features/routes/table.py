"""Queries for the cluster's routes (pure). They use an index, so services without routes cost nothing."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.common.validation.route_inheritance import with_inherited_options
from pyswarm.manager.core.references.proxy_network import routed_services
from pyswarm.manager.store.kinds import YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.routes import STANDARD_PORTS, Maintenance, ProxySpec, Route
from pyswarm.proto.model.spec import ServiceSpec


class ServiceRoute(NamedTuple):
    route: Route
    service: Service


def all_routes(snapshot: Snapshot) -> list[ServiceRoute]:
    """Return every route, by host and path, with its inherited options and the certificate of its host."""
    return _routes_of(routed_services(snapshot))


def routes_after(snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> list[ServiceRoute]:
    """Return what `all_routes` will once these specs are written. Their services have no ids."""
    services = {service.spec.name: service for service in routed_services(snapshot)}
    return _routes_of((services | {spec.name: Service("", spec=spec) for spec in specs}).values())


def _routes_of(services: Iterable[Service]) -> list[ServiceRoute]:
    by_stack: defaultdict[str, list[ServiceRoute]] = defaultdict(list)
    for service in services:
        by_stack[service.stack] += (ServiceRoute(route, service) for route in service.spec.endpoint_spec.routes)
    routes = [
        ServiceRoute(route, item.service)
        for items in by_stack.values()
        for route, item in zip(with_inherited_options([item.route for item in items]), items, strict=True)
    ]
    certificates = {route.host: route.certificate for route, _ in routes if route.certificate}
    for index, (route, service) in enumerate(routes):
        if route.host in certificates and route.protocol == "https" and not route.certificate:
            routes[index] = ServiceRoute(replace(route, certificate=certificates[route.host]), service)
    return sorted(routes, key=lambda item: (item.route.host, item.route.path))


def routes_in_maintenance(snapshot: Snapshot, routes: Sequence[ServiceRoute]) -> dict[Route, Maintenance]:
    """Return those of the routes that the proxy answers with a page. Redirects go on."""
    by_stack = {stack.id: stack.maintenance for stack in snapshot.found_by(Stack, "maintenance", YES)}
    return {
        route: maintenance
        for route, service in routes
        if not route.options.redirect and (maintenance := by_stack.get(service.stack))
    }


def proxy_ports(settings: ProxySpec) -> dict[str, int]:
    """Return the proxy's published ports by protocol."""
    return {
        "http": settings.http_port or STANDARD_PORTS["http"],
        "https": settings.https_port or STANDARD_PORTS["https"],
    }
