"""Queries for the cluster's routes (pure). They use an index, so services without routes cost nothing."""

from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.manager.core.references.proxy_network import routed_services
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.routes import STANDARD_PORTS, ProxySpec, Route


class ServiceRoute(NamedTuple):
    route: Route
    service: Service


def all_routes(snapshot: Snapshot) -> list[ServiceRoute]:
    """Return every route, by host and path. A certificate that one route names is filled in for its whole host."""
    routes = [
        ServiceRoute(route, service)
        for service in routed_services(snapshot)
        for route in service.spec.endpoint_spec.routes
    ]
    certificates = {route.host: route.certificate for route, _ in routes if route.certificate}
    for index, (route, service) in enumerate(routes):
        if route.host in certificates and route.protocol == "https" and not route.certificate:
            routes[index] = ServiceRoute(replace(route, certificate=certificates[route.host]), service)
    return sorted(routes, key=lambda item: (item.route.host, item.route.path))


def proxy_ports(settings: ProxySpec) -> dict[str, int]:
    """Return the proxy's published ports by protocol."""
    return {
        "http": settings.http_port or STANDARD_PORTS["http"],
        "https": settings.https_port or STANDARD_PORTS["https"],
    }
