"""Validate the routes of a service (pure).

The managers check what depends on the store: that a host is free, that a certificate's secret exists, and that a public
wildcard has a certificate or a DNS provider.
"""

from collections.abc import Iterator
from typing import Final

from pyswarm.common.problems import problems_from
from pyswarm.common.validation.route_options import options_problems
from pyswarm.common.values.routes import (
    ANY_HOST,
    ROUTE_PROTOCOLS,
    format_address,
    is_wildcard,
    parse_host,
    parse_path,
    parse_target_port,
    route_key,
)
from pyswarm.proto.errors import InvalidArgument, Problem
from pyswarm.proto.model.networks import HOST, NONE
from pyswarm.proto.model.routes import NO_OPTIONS, ProxySpec, Route, is_in_domain, is_private_host
from pyswarm.proto.model.spec import ServiceSpec

ROUTES_MAX: Final = 1000


def routes_problems(spec: ServiceSpec) -> Iterator[Problem]:
    """Yield the problems of the routes of `spec`, and of settings that keep the proxy from reaching the service."""
    routes = spec.endpoint_spec.routes
    if not routes:
        return
    if len(routes) > ROUTES_MAX:
        yield Problem(f"too many routes: {len(routes)}", f"Give at most {ROUTES_MAX}, or use a wildcard host.")
        return
    yield from _backend_problems(spec)
    keys: set[tuple[str, str, bool]] = set()
    certificates: dict[str, str] = {}
    for route in routes:
        if problems := list(route_problems(route)):
            yield from problems
            continue
        if route_key(route) in keys:
            yield Problem(
                f"{format_address(route)} is routed twice",
                "Route each host and path once. An https route also redirects plain HTTP.",
            )
        keys.add(route_key(route))
        if route.certificate and certificates.setdefault(route.host, route.certificate) != route.certificate:
            yield Problem(
                f"the routes of {route.host} have different certificates",
                "Name one certificate for a host: it applies to all paths.",
            )


def route_problems(route: Route) -> Iterator[Problem]:
    """Yield what is wrong with one route. Its host and path must be normalized, since they are compared as text."""
    try:
        host = parse_host(route.host or ANY_HOST)
        path = parse_path(route.path, is_exact=route.is_exact_path)
    except InvalidArgument as error:
        yield Problem(error.message, error.remedy)
        return
    for what, value, normalized in (("host", route.host, host), ("path", route.path, path)):
        if value != normalized:
            yield Problem(f"the {what} {value!r} of a route is not normalized", f"Give it as {normalized!r}.")
    if route.target_port or not route.options.redirect:
        yield from problems_from(parse_target_port, str(route.target_port))
    label = f"route {format_address(route)}"
    if route.options != NO_OPTIONS:
        yield from (Problem(f"{label}: {problem.message}", problem.remedy) for problem in options_problems(route))
    if route.protocol not in ROUTE_PROTOCOLS:
        yield Problem(f"{label}: unknown protocol {route.protocol!r}", "A route's protocol is https or http.")
    elif route.protocol == "http":
        if route.certificate:
            yield Problem(f"{label}: plain HTTP uses no certificate", "Use https, or remove the certificate.")
    elif not host:
        yield Problem(f"{label}: https needs a host name", "Name the host, or use http.")


def lacks_dns_provider(settings: ProxySpec, route: Route) -> bool:
    """Whether the route is a public wildcard for which there is no certificate, and no way to order one."""
    needs_order = route.protocol == "https" and not route.certificate and needs_own_certificate(route.host)
    return needs_order and not uses_dns(settings, route.host)


def uses_dns(settings: ProxySpec, host: str) -> bool:
    is_selected = not settings.dns_domains or any(is_in_domain(host, domain) for domain in settings.dns_domains)
    return bool(settings.dns_provider) and is_selected


def needs_own_certificate(host: str) -> bool:
    """Whether the host is a public wildcard, which neither the local CA nor ACME's HTTP challenge can certify."""
    return is_wildcard(host) and not is_private_host(host)


def _backend_problems(spec: ServiceSpec) -> Iterator[Problem]:
    if spec.mode.is_job:
        yield Problem("a job cannot have routes", "Remove the routes, or use the mode replicated or global.")
    if spec.endpoint_spec.mode == "dnsrr":
        yield Problem("routes need a virtual IP, which dnsrr does not have", "Use endpoint mode vip.")
    for reference in spec.task_template.networks:
        if (name := reference.network_name or reference.network_id) in (HOST, NONE):
            yield Problem(
                f"a service on network {name} cannot have routes: the proxy connects over an overlay network",
                "Remove the routes, or use another network.",
            )
