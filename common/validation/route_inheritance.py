"""Give a path the protection and headers of the route that its `inherit` names, and find paths that lack them (pure).

A path names its source instead of taking the nearest one, so removing the source closes the path and cannot open it.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import product
from typing import Final

from msgspec.structs import replace

from pyswarm.common.validation.route_options import options_problems
from pyswarm.common.values.route_options import PROTECTION_KEYS, lost_protection
from pyswarm.common.values.routes import ANY_HOST, enclosing_paths, format_address, route_key, wildcard_of
from pyswarm.proto.errors import FailedPrecondition, Problem
from pyswarm.proto.model.routes import NO_INHERITANCE, Route
from pyswarm.proto.model.spec import ServiceSpec

NOBODY: Final = ("0.0.0.0/32",)
"""An allow list that no client matches."""

_Prefixes = Mapping[tuple[str, str], Route]
"""The routes that have no exact path, by host and path."""


def with_inherited_options(routes: Sequence[Route]) -> list[Route]:
    """Return the routes of one stack as the proxy applies them. One that cannot inherit admits nobody."""
    prefixes: dict[tuple[str, str], Route] = {}
    results = list(routes)
    for index, route in sorted(enumerate(routes), key=lambda item: (item[1].path, item[1].is_exact_path)):
        if route.options.inherits:
            closed = replace(route, options=replace(route.options, allow=NOBODY))
            results[index] = closed if _obstacle(route, prefixes) else _merged(route, prefixes[_source_key(route)])
        if not route.is_exact_path:
            prefixes[route.host, route.path] = results[index]
    return results


def check_keeps_inheritance(stored: ServiceSpec, updated: ServiceSpec) -> None:
    """Raise FailedPrecondition if a route would stop inheriting without saying so."""
    inheriting = {route_key(route) for route in stored.endpoint_spec.routes if route.options.inherits}
    for route in updated.endpoint_spec.routes if inheriting else ():
        if not route.options.inherit and route_key(route) in inheriting:
            raise FailedPrecondition(
                f"this update would remove `inherit` from route {format_address(route)}, which could open it",
                remedy="Keep it, or write `inherit: false` if the path is to have only its own options.",
            )


def inheritance_warnings(routes: Sequence[Route]) -> dict[Route, Problem]:
    """Return a warning for each path that is closed or open without saying so.

    `routes` have their inherited options.
    """
    prefixes = {(route.host, route.path): route for route in routes if not route.is_exact_path}
    return {route: warning for route in routes for warning in _warnings(route, prefixes)}


def is_closed(route: Route) -> bool:
    return route.options.inherits and route.options.allow == NOBODY


def _warnings(route: Route, prefixes: _Prefixes) -> Iterator[Problem]:
    address = format_address(route)
    if is_closed(route):
        source = (route.host or ANY_HOST) + _source_key(route)[1]
        yield Problem(
            f"route {address} is closed, because it cannot inherit from {source}: "
            f"{_obstacle(route, prefixes) or 'that route belongs to another stack'}",
            f"Correct that, or give {address} its own basic_auth and allow, with `inherit: false`.",
        )
    elif (parent := _deciding_parent(route, prefixes)) and (keys := _missing_protection(route, parent)):
        value = parent.path or "true"
        remedy = f"Add `inherit: {value}` to it" if parent.host == route.host else "Repeat the wildcard's options on it"
        yield Problem(
            f"route {address} {'lacks' if route.options.is_protected else 'is open to everyone, without'} "
            f"the {' and '.join(keys)} of {format_address(parent)}",
            f"{remedy}, or add `inherit: false` if that is intended. In --publish-add, write inherit=VALUE.",
        )


def _deciding_parent(route: Route, prefixes: _Prefixes) -> Route | None:
    """Return the nearest protected route above this one, unless a route on the way says that it differs on purpose."""
    if route.options.inherit == NO_INHERITANCE or route.options.redirect:
        return None
    keys = product((route.host, wildcard_of(route.host)), (route.path, *enclosing_paths(route)))
    for parent in filter(None, map(prefixes.get, keys)):
        if parent is not route and (parent.options.is_protected or parent.options.inherit == NO_INHERITANCE):
            return parent if parent.options.is_protected and not is_closed(parent) else None
    return None


def _missing_protection(route: Route, parent: Route) -> list[str]:
    """A path that inherits from further up, past `parent`, may have a password, but not the one for this area."""
    own, required = route.options, parent.options
    if own.inherits and parent.host == route.host and len(parent.path) > len(own.inherit):
        return [key for key in PROTECTION_KEYS if getattr(required, key) not in ("", (), getattr(own, key))]
    return lost_protection(required, own)


def _obstacle(route: Route, prefixes: _Prefixes) -> str:
    if (source := prefixes.get(_source_key(route))) is None:
        return "its stack has no such route"
    if is_closed(source):
        return "that route is closed"
    if source.options.redirect and not source.options.is_protected:  # the protected site may have moved away
        return "that route only redirects"
    if (route.protocol, source.protocol) == ("http", "https") and source.options.basic_auth:
        return "that route's passwords would be sent over plain HTTP"
    return next((problem.message for problem in options_problems(_merged(route, source))), "")


def _source_key(route: Route) -> tuple[str, str]:
    return route.host, route.options.inherit.removesuffix("/")


def _merged(route: Route, source: Route) -> Route:
    """The route's own values take precedence, and headers do so one by one."""
    own, inherited = route.options, source.options
    names = {header.name.lower() for header in own.response_headers}
    takes_hsts = route.protocol == "https" and "strict-transport-security" not in names
    names |= {"strict-transport-security"} if own.hsts_seconds else set()
    headers = (header for header in inherited.response_headers if header.name.lower() not in names)
    options = replace(
        own,
        basic_auth=own.basic_auth or inherited.basic_auth,
        cors_preflight=own.cors_preflight or (inherited.cors_preflight and not own.basic_auth),
        allow=own.allow or inherited.allow,
        hsts_seconds=own.hsts_seconds or (inherited.hsts_seconds if takes_hsts else 0),
        response_headers=(*headers, *own.response_headers),
    )
    return replace(route, options=options)
