"""Refuse requests that reach a protected path through another route of its host (pure).

The proxy matches paths byte by byte, but a service may decode them, merge slashes or ignore case. A route is therefore
*guarded* if its host has a route with protection that it lacks. A guarded route reduces each path to a canonical form,
at least as far as common servers do, and looks that up among the protected paths. The service gets the original path.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from pyswarm.manager.features.routes.haproxy.files import FILES_DIRECTORY
from pyswarm.proto.model.routes import Route, RouteOptions

SPELLINGS_MAP: Final = "protected.map"
PATH_BYTES_MAX: Final = 8192
"""Bounds the time that the regular expressions take."""

_PATH: Final = "var(txn.canonical)"
_REFUSE: Final = "http-request deny deny_status 400 if"


def lacks_protection(options: RouteOptions, required: RouteOptions) -> bool:
    """Return whether `options` may admit a request that `required` refuses."""
    lacks_password = required.basic_auth not in ("", options.basic_auth)
    lacks_password |= bool(required.basic_auth) and options.cors_preflight and not required.cors_preflight
    return lacks_password or bool(required.allow and not (options.allow and set(options.allow) <= set(required.allow)))


def guarded_routes(routes: Iterable[Route]) -> set[Route]:
    forwarding = [route for route in routes if not route.options.redirect]
    protections: defaultdict[str, set[RouteOptions]] = defaultdict(set)
    for route in forwarding:
        if route.options.is_protected:
            protections[route.host].add(route.options)
    return {r for r in forwarding if any(lacks_protection(r.options, other) for other in protections.get(r.host, ()))}


def refused_keys(route: Route, protected: Route, *, has_same_target: bool) -> Iterator[str]:
    """Yield the canonical keys under which `route` would serve what another route of its host protects.

    A route below a protected path is a deliberate exception, and has none.
    """
    if not lacks_protection(route.options, protected.options):
        return
    if canonical_key(protected).startswith(canonical_key(route)):
        yield canonical_key(protected)
    if has_same_target and route.options.strip_prefix and service_key(protected).startswith(service_key(route)):
        yield canonical_key(route).rstrip("/?") + service_key(protected)


def canonical_key(route: Route) -> str:
    """Return a route's path as `spelling_rules` would reduce it, in the form of the keys in maps.py."""
    path = re.sub("[./]*/", "/", re.sub("[.]+", ".", f"{route.path.lower()}/"))
    return f"{path}?" if route.is_exact_path else path


def service_key(route: Route) -> str:
    """Like `canonical_key`, for the paths that the route's service receives."""
    return canonical_key(Route(is_exact_path=route.is_exact_path) if route.options.strip_prefix else route)


def spelling_rules() -> list[str]:
    """Return the rules of a guarded route. They refuse whatever has no single canonical form."""
    has_escape = f"{{ {_PATH} -i -m reg '%[0-9a-f][0-9a-f]' }}"
    ambiguities = [
        f"{_REFUSE} {{ {_PATH} -i -m reg '%00|%u[0-9a-f]{{4}}' }}",
        # The result would depend on whether the service removes parameters before or after it decodes the path.
        rf"{_REFUSE} {{ {_PATH} -i -m reg '/[^/;]*;[^/]*([\\?#]|%(2f|5c|3f|23|25))' }}",
    ]
    decode = [
        *ambiguities,
        f"{_REFUSE} {has_escape} !{{ {_PATH},url_dec -m found }}",
        f"http-request set-var(txn.canonical) {_PATH},url_dec if {has_escape}",
    ]
    lookup = f"var(txn.route),concat(,txn.canonical,?),map_beg({FILES_DIRECTORY}/{SPELLINGS_MAP})"
    return [
        f"http-request deny status 414 if {{ var(txn.path),length gt {PATH_BYTES_MAX} }}",
        # Servers disagree on where the path begins in any other target.
        f"{_REFUSE} !{{ url -i -m reg '^(https?://[][a-z0-9._:-]+)?/' }}",
        "http-request set-var-fmt(txn.canonical) %[var(txn.path)]/",
        *decode,
        *decode,
        *ambiguities,
        f"{_REFUSE} {has_escape}",
        _substitute(";[^/]*|[[:cntrl:][:blank:]]+", ""),
        _substitute(r"\x5c", "/"),
        f"{_REFUSE} {{ {_PATH} -m reg '/[.][.][/?#]' }}",
        _substitute("[?#].*", "/"),
        _substitute("[.][.]+", "."),  # keeps the next expression linear
        _substitute("[./]*/", "/"),
        f"http-request set-var(txn.canonical) {_PATH},lower",
        'http-request deny status 400 content-type text/plain string "This path belongs to a protected route.'
        f' Use the protocol and the spelling of that route.\\n" if {{ {lookup} -m found }}',
        # Some frameworks let these headers replace the path or the host.
        "http-request del-header '^x[-_](original|rewrite)[-_](ur[il]|host)$' -m reg",
    ]


def _substitute(pattern: str, replacement: str) -> str:
    return f"""http-request set-var(txn.canonical) '{_PATH},regsub("{pattern}","{replacement}",g)'"""
