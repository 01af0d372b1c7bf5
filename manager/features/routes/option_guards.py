"""Keep a deploy or an automatic rollback from opening a protected route unnoticed (pure)."""

from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from pyswarm.common.validation.route_inheritance import is_closed
from pyswarm.common.values.route_options import PROTECTION_KEYS, lost_protection
from pyswarm.common.values.routes import format_address, route_key, wildcard_of
from pyswarm.manager.features.routes.table import all_routes, routes_after
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import ServiceSpec


def lost_protection_warnings(snapshot: Snapshot, stack: str, specs: Sequence[ServiceSpec]) -> Iterator[str]:
    """Yield a warning for each route of a stack that these specs would leave without its password or allow list."""
    deployed = {route_key(route): route for route, service in all_routes(snapshot) if service.stack == stack}
    for route in (route for route, service in routes_after(snapshot, specs) if service.stack == stack):
        old = deployed.get(route_key(route), route)
        if not (is_closed(old) or is_closed(route)) and (keys := lost_protection(old.options, route.options)):
            yield f"route {format_address(route)} loses its {' and '.join(keys)}, which the deployed route has"


def with_current_protection(
    snapshot: Snapshot, services: Sequence[Service], previous: Sequence[ServiceSpec]
) -> list[ServiceSpec]:
    """Return the specs for an automatic rollback of `services`, with the passwords and allow lists that they have now.

    A protected route that `previous` lacks stays with its service if another route might get its requests.
    """
    ids, routes = {service.id for service in services}, all_routes(snapshot)
    protected = {route_key(route): route for route, owner in routes if owner.id in ids and route.options.is_protected}
    restored = [route for spec in previous for route in spec.endpoint_spec.routes]
    hosts = {route.host for route in restored} | {route.host for route, owner in routes if owner.id not in ids}
    added_keys = protected.keys() - set(map(route_key, restored))
    current_routes = {service.spec.name: service.spec.endpoint_spec.routes for service in services}
    declared = {route_key(r): r for routes in current_routes.values() for r in routes}

    def routes_of(spec: ServiceSpec) -> Iterator[Route]:
        for route in spec.endpoint_spec.routes:
            key = route_key(_matching_route(route, declared.values()))
            yield _with_protection(route, declared[key], protected[key]) if key in protected else route
        for route in current_routes.get(spec.name, ()):
            if route_key(route) in added_keys and hosts & {route.host, wildcard_of(route.host), ""}:
                yield route

    return [
        replace(spec, endpoint_spec=replace(spec.endpoint_spec, routes=tuple(routes_of(spec)))) for spec in previous
    ]


def _matching_route(restored: Route, routes: Iterable[Route]) -> Route:
    """Return the route that now gets the requests of a restored one, or else that one."""
    candidates = [
        route
        for route in routes
        if route.host in (restored.host, wildcard_of(restored.host))
        and (route_key(route) == route_key(restored) or not route.is_exact_path)
        and f"{restored.path}/".startswith(f"{route.path}/")
    ]
    return max(candidates, key=lambda r: (r.host == restored.host, len(r.path), r.is_exact_path), default=restored)


def _with_protection(route: Route, declared: Route, effective: Route) -> Route:
    """An inherited value is not copied, so it follows its source. An earlier own value would replace it, and goes."""
    source = declared if is_closed(effective) else effective
    values = {key: getattr(declared.options, key) for key in PROTECTION_KEYS if getattr(source.options, key)}
    inherit = declared.options.inherit if declared.options.inherits else route.options.inherit
    return replace(route, options=replace(route.options, inherit=inherit, **values))
