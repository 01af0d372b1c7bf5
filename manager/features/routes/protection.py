"""The managers' rules for `basic_auth` and `allow`: what a write may not do, and the warnings about it (pure).

option_guards.py handles a route that keeps its address and loses one of these options.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from pyswarm.common.specs.port_access import Access, PortRules
from pyswarm.common.validation.route_inheritance import inheritance_warnings
from pyswarm.common.values.routes import format_address, route_key, wildcard_of
from pyswarm.manager.core.references.payloads import newest_secret
from pyswarm.manager.core.tasks.managed_objects import is_managed
from pyswarm.manager.features.routes.haproxy.access import spellings_map
from pyswarm.manager.features.routes.haproxy.maps import Backend
from pyswarm.manager.features.routes.haproxy.spellings import (
    canonical_key,
    guarded_routes,
    lacks_protection,
    service_key,
)
from pyswarm.manager.features.routes.htpasswd import LOAD_MILLISECONDS_MAX, PasswordFile, parse_htpasswd
from pyswarm.manager.features.routes.table import ServiceRoute, all_routes, routes_after
from pyswarm.manager.hidden_names import mask_names
from pyswarm.manager.store.kinds import name_key
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument, NotFound, Problem, ResourceExhausted
from pyswarm.proto.model.objects import STACK_LABEL, VERSION_OF_LABEL, Service
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import ServiceSpec

PROTECTED_PER_HOST_MAX: Final = 100
TOTAL_LOAD_MILLISECONDS_MAX: Final = 4 * LOAD_MILLISECONDS_MAX
"""The proxy's container repeats a reload that has not finished after 15 s."""

_SPELLINGS_BYTES_MAX: Final = 500_000
_WARNINGS_MAX: Final = 10


def password_files(snapshot: Snapshot, routes: Sequence[ServiceRoute]) -> dict[str, PasswordFile]:
    """Return the usable secrets by name. The proxy closes the other routes, which `password_problem` reports."""
    files = {}
    for name in sorted({route.options.basic_auth for route, _ in routes} - {""}):
        with suppress(InvalidArgument, NotFound):
            files[name] = _password_file(snapshot, name, subject=f"secret {name}")
    return files


def password_problem(snapshot: Snapshot, route: Route) -> Problem | None:
    """Return why the route's secret closes it."""
    if name := route.options.basic_auth:
        try:
            _password_file(snapshot, name, subject=f"its basic_auth secret {name}")
        except (InvalidArgument, NotFound) as error:
            return Problem(f"route {format_address(route)} is closed: {error.message}", error.remedy)
    return None


def check_protection(
    snapshot: Snapshot, routes: Sequence[ServiceRoute], written_ids: Collection[str], secret_ids: Collection[str]
) -> None:
    """Raise InvalidArgument, NotFound or ResourceExhausted if the written services or secrets break a rule."""
    protected = [item for item in routes if item.route.options.is_protected]
    checked_names = set()
    for route, service in protected:
        if (name := route.options.basic_auth) and name not in checked_names:
            secret = newest_secret(snapshot, name)
            if service.id in written_ids or (secret is not None and secret.id in secret_ids):
                subject = f"secret {name}, the basic_auth of service {mask_names(service.spec.name)},"
                _password_file(snapshot, name, subject=subject, stack=service.stack)
                checked_names.add(name)
    if checked_names:
        _check_load_time(snapshot, protected)
    hosts = {route.host for route, _ in protected} & {r.host for r, service in routes if service.id in written_ids}
    if hosts:
        _check_size(routes, protected)
        _check_overlaps([item for item in routes if item.route.host in hosts], written_ids)


def check_published_ports(before: Snapshot, routes: Sequence[ServiceRoute], written: Mapping[str, Service]) -> None:
    """Raise InvalidArgument if a written service newly publishes the target port of a protected route.

    A service that has such a port from an earlier release can still be updated and rolled back, with a warning.
    """
    by_service: defaultdict[str, list[Route]] = defaultdict(list)
    for route, service in routes:
        if service.id in written and service.ports:
            by_service[service.id].append(route)

    for service_id, own_routes in by_service.items():
        spec, stored = written[service_id].spec, before.service(service_id)
        bypasses = _bypassing_ports(spec, own_routes)
        if not bypasses or (stored is not None and spec == stored.previous_spec):
            continue
        old_routes = (route for route, owner in all_routes(before) if owner.id == service_id)
        existing = _bypassing_ports(stored.spec, old_routes) if stored is not None else {}
        for port in sorted(bypasses.keys() - existing.keys()):
            raise InvalidArgument(
                _describe_bypass(spec, port, bypasses[port]),
                remedy="Remove the published port: a route needs none. If it is meant, say who may connect: write "
                f"127.0.0.1: or 0.0.0.0: in front of it, or add the service label {Access.PRIVATE.label}={port}.",
            )


def protection_warnings(snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> list[str]:
    """Warn of the protected routes that these specs remove, and of the ways around those that they have."""
    routes = routes_after(snapshot, specs)
    by_service: defaultdict[str, list[Route]] = defaultdict(list)
    for route, service in routes:
        by_service[service.spec.name].append(route)
    specs = [replace(s, endpoint_spec=replace(s.endpoint_spec, routes=tuple(by_service[s.name]))) for s in specs]
    warnings = [*map(str, path_warnings(routes).values()), *_removal_warnings(snapshot, specs)]
    warnings += (text for spec in specs for text in _bypass_warnings(spec))
    if len(warnings) > _WARNINGS_MAX:
        warnings[_WARNINGS_MAX:] = [f"{len(warnings) - _WARNINGS_MAX} more warnings about protected routes are omitted"]
    return warnings


def path_warnings(routes: Sequence[ServiceRoute]) -> dict[Route, Problem]:
    """Return the `inheritance_warnings` for the hosts that the written specs cover. `routes` is from `routes_after`."""
    hosts, stacks = {r.host for r, s in routes if not s.id}, {s.stack for _, s in routes if not s.id}
    warnings = inheritance_warnings([route for route, service in routes if service.stack in stacks])
    return {route: each for route, each in warnings.items() if hosts & {route.host, wildcard_of(route.host)}}


def _password_file(snapshot: Snapshot, name: str, *, subject: str, stack: str = "") -> PasswordFile:
    secret = newest_secret(snapshot, name)
    if secret is None:
        remedy = f"Create it: `htpasswd -nB USER | pyswarm secret create {name} -`."
        if stack:
            remedy += f" If you are limited to stacks, add `--label {STACK_LABEL}={stack}`."
        raise NotFound(f"{subject} does not exist", remedy=remedy)
    if is_managed(secret.spec):
        raise InvalidArgument(f"{subject} is managed by pyswarm", remedy="Use a secret of your own.")
    if name_key(base := secret.spec.labels.get(VERSION_OF_LABEL, name)) != name_key(name):
        raise InvalidArgument(
            f"{subject} is one version of secret {base}, so the route would keep its passwords after a rotation",
            remedy=f"Name {base} instead, which always means the newest version.",
        )
    try:
        return parse_htpasswd(secret.spec.data)
    except InvalidArgument as error:
        remedy = f"{error.remedy} If the secret is stored already, run `pyswarm secret rotate {name} FILE`."
        raise InvalidArgument(f"{subject} cannot be used: {error.message}", remedy=remedy) from error


def _check_load_time(snapshot: Snapshot, routes: Sequence[ServiceRoute]) -> None:
    milliseconds = sum(file.load_milliseconds for file in password_files(snapshot, routes).values())
    if milliseconds > TOTAL_LOAD_MILLISECONDS_MAX:
        raise ResourceExhausted(
            f"the password hashes of all routes would delay each reload of the proxy by {milliseconds / 1000:.1f} s, "
            f"and the limit is {TOTAL_LOAD_MILLISECONDS_MAX / 1000:g} s",
            remedy="Use fewer users, or the cheaper hashes of `htpasswd -nB USER`.",
        )


def _check_size(routes: Sequence[ServiceRoute], protected: Sequence[ServiceRoute]) -> None:
    remedy = "Protect a common prefix of the paths, or a whole host."
    if max(Counter(route.host for route, _ in protected).values()) > PROTECTED_PER_HOST_MAX:
        raise ResourceExhausted(f"a host would have more than {PROTECTED_PER_HOST_MAX} protected routes", remedy=remedy)
    guarded = guarded_routes(route for route, _ in routes)
    text = spellings_map(
        (Backend(route, service.id) for route, service in routes if route in guarded),
        (Backend(route, service.id) for route, service in protected),
    )
    if len(text) > _SPELLINGS_BYTES_MAX:
        raise ResourceExhausted(
            f"the proxy's list of protected paths would have more than {_SPELLINGS_BYTES_MAX:,} bytes", remedy=remedy
        )


def _check_overlaps(routes: Sequence[ServiceRoute], written_ids: Collection[str]) -> None:
    """Refuse a route that the proxy could only keep from serving a protected route's content by closing it."""
    forwarding = [item for item in routes if not item.route.options.redirect]
    for protected, owner in (item for item in forwarding if item.route.options.is_protected):
        for route, service in forwarding:
            is_relevant = route.host == protected.host and (service.id in written_ids or owner.id in written_ids)
            if not is_relevant or not lacks_protection(route.options, protected.options):
                continue
            has_same_target = (service.id, route.target_port) == (owner.id, protected.target_port)
            if canonical_key(route) == canonical_key(protected):
                cause = "many servers treat the two paths as one"
            elif has_same_target and service_key(route) == service_key(protected):
                cause = "with strip_prefix, the service receives the same paths from both"
            else:
                continue
            raise InvalidArgument(
                f"route {format_address(route)} would bypass the protection of {format_address(protected)}: {cause}",
                remedy="Give both routes the same basic_auth and allow, or remove one of them.",
            )


def _removal_warnings(snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> Iterator[str]:
    keys = {route_key(route) for spec in specs for route in spec.endpoint_spec.routes}
    for spec in specs:
        service = snapshot.service_by_name(spec.name)
        if service is not None and any(not route.options.is_protected for route in spec.endpoint_spec.routes):
            for route in service.spec.endpoint_spec.routes:
                if route.options.is_protected and route_key(route) not in keys:
                    yield (
                        f"service {spec.name} loses its protected route {format_address(route)}, "
                        "so its open routes may now serve that content"
                    )


def _bypass_warnings(spec: ServiceSpec) -> Iterator[str]:
    forwarding = [route for route in spec.endpoint_spec.routes if not route.options.redirect]
    protected = [route for route in forwarding if route.options.is_protected]
    for port, route in _bypassing_ports(spec, protected).items():
        yield f"{_describe_bypass(spec, port, route)}. Remove the published port."
    for route in forwarding:
        if bypassed := next((other for other in protected if _may_bypass(route, other)), None):
            yield (
                f"service {spec.name}: route {format_address(route)} reaches the same port as "
                f"{format_address(bypassed)} without its protection. "
                "Protect both, unless the service separates them."
            )


def _bypassing_ports(spec: ServiceSpec, routes: Iterable[Route]) -> dict[int, Route]:
    """Return the protected routes by their target port, if that is also published without a word on who may connect."""
    rules = PortRules(spec)
    ports = spec.endpoint_spec.ports
    published = {port.target_port for port in ports if port.protocol == "tcp" and rules.stated(port) is None}
    protected = (route for route in routes if route.options.is_protected and not route.options.redirect)
    return {route.target_port: route for route in protected if route.target_port in published}


def _describe_bypass(spec: ServiceSpec, port: int, route: Route) -> str:
    address = format_address(route)
    return f"service {spec.name} also publishes port {port}, which bypasses the protection of route {address}"


def _may_bypass(route: Route, protected: Route) -> bool:
    """Within a host, the proxy guards the protected paths itself (haproxy/spellings.py)."""
    if route.target_port != protected.target_port or not lacks_protection(route.options, protected.options):
        return False
    if route.host == protected.host and not protected.options.strip_prefix:
        return False
    key, protected_key = service_key(route), service_key(protected)
    return key.startswith(protected_key) or protected_key.startswith(key)
