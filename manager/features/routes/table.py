"""Queries for the cluster's routes (pure). They use an index, so services without routes cost nothing."""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.manager.store.kinds import YES, name_key
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.routes import PROXY_NAME, STANDARD_PORTS, Proxy, ProxySpec, Route
from pyswarm.proto.model.spec import ServiceSpec


class ServiceRoute(NamedTuple):
    route: Route
    service: Service


def has_routes(snapshot: Snapshot) -> bool:
    return bool(snapshot.ids_by(Service, "routed", YES))


def has_routes_after(snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> bool:
    """Return whether the cluster has a route once these specs are written."""
    names = {name_key(spec.name) for spec in specs}
    return any(spec.endpoint_spec.routes for spec in specs) or any(
        name_key(service.spec.name) not in names for service in routed_services(snapshot)
    )


def routed_services(snapshot: Snapshot) -> tuple[Service, ...]:
    return snapshot.found_by(Service, "routed", YES)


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


def proxy_settings(snapshot: Snapshot) -> ProxySpec:
    """Return what `proxy update` has set, without defaults."""
    proxy = snapshot.find(Proxy, PROXY_NAME)
    return ProxySpec() if proxy is None else proxy.spec


def proxy_ports(settings: ProxySpec) -> dict[str, int]:
    """Return the proxy's published ports by protocol."""
    return {
        "http": settings.http_port or STANDARD_PORTS["http"],
        "https": settings.https_port or STANDARD_PORTS["https"],
    }
