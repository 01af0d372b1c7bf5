"""Validate the options of one route (pure).

The managers check what depends on the store: the secret of `basic_auth`, and redirects that form a cycle.
"""

import re
from collections.abc import Callable, Iterator
from typing import Final

from pyswarm.common.values.route_options import (
    BACKENDS,
    DAY_SECONDS,
    option_keys,
    parse_inherit,
    parse_network,
    parse_redirect,
    redirect_options,
)
from pyswarm.common.values.routes import enclosing_paths
from pyswarm.proto.errors import InvalidArgument, Problem
from pyswarm.proto.model.routes import Route, RouteOptions

NETWORKS_MAX: Final = 256
HEADERS_MAX: Final = 32
HEADER_BYTES_MAX: Final = 4096
"""For all names and values of a route: they must fit the space that the proxy reserves in each response buffer."""

TIMEOUT_SECONDS_MIN: Final = 0.1
TIMEOUT_DAYS_MAX: Final = 24
"""HAProxy counts timeouts in 31 bits of milliseconds."""
HSTS_DAYS_MAX: Final = 3650

_SECRET_NAME: Final = re.compile(r"[!-~]{1,255}")
_HEADER_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,127}")
_FRAMING_HEADERS: Final = frozenset(
    {"connection", "content-encoding", "content-length", "content-range", "keep-alive", "proxy-connection"}
    | {"te", "trailer", "transfer-encoding", "upgrade"}
)
_HEADERS_OF_OPTIONS: Final = {
    "location": "redirect",
    "set-cookie": "sticky",
    "strict-transport-security": "hsts",
    "www-authenticate": "basic_auth",
}


def options_problems(route: Route) -> Iterator[Problem]:
    """Yield what is wrong with the options of a route. The messages do not name the route."""
    options = route.options
    if options.redirect:
        yield from _redirect_problems(route)
    if options.basic_auth and not _SECRET_NAME.fullmatch(options.basic_auth):
        yield Problem("basic_auth is not the name of a secret", "Name a secret in htpasswd format.")
    if options.inherit:
        yield from _normalization_problems("inherit", parse_inherit, options.inherit)
    if options.inherits and options.inherit.removesuffix("/") not in enclosing_paths(route):
        yield Problem("inherit names no route above this one", "Use it on a path below the host or path that it names.")
    if options.cors_preflight and not (options.basic_auth or options.inherits):
        yield Problem("cors_preflight needs basic_auth", "Remove it: without a password, preflights pass anyway.")
    if len(options.allow) > NETWORKS_MAX:
        yield Problem(f"allow has {len(options.allow)} networks", f"Give at most {NETWORKS_MAX}.")
    for network in options.allow[:NETWORKS_MAX]:
        yield from _normalization_problems("allow", parse_network, network)
    if options.strip_prefix and route.path in ("", "/"):
        yield Problem("strip_prefix needs a path to remove", "Give the route a path, or remove strip_prefix.")
    if options.hsts_seconds and route.protocol == "http":
        yield Problem("browsers ignore hsts over plain HTTP", "Use https, or remove hsts.")
    if options.backend not in BACKENDS.values():
        yield Problem(f"unknown backend protocol {options.backend!r}", "Use https, h2c or h2, or leave it empty.")
    yield from _range_problems(options)
    yield from _header_problems(options)


def _redirect_problems(route: Route) -> Iterator[Problem]:
    yield from _normalization_problems("redirect", parse_redirect, route.options.redirect)
    if route.options.redirect == route.host:
        yield Problem("it redirects to itself", "Name another host. An https route already redirects plain HTTP.")
    applicable = option_keys(redirect_options(route.options))
    if unused := [key for key in option_keys(route.options) if key not in applicable]:
        yield Problem(
            f"a redirect forwards no request, so it cannot have {', '.join(unused)}",
            "Move that to the route of the host that it redirects to.",
        )


def _normalization_problems(key: str, parse: Callable[[str], str], value: str) -> Iterator[Problem]:
    try:
        normalized = parse(value)
    except InvalidArgument as error:
        yield Problem(f"{key}: {error.message}", error.remedy)
        return
    if value != normalized:
        yield Problem(f"{key}: {value!r} is not normalized", f"Give it as {normalized!r}.")


def _range_problems(options: RouteOptions) -> Iterator[Problem]:
    timeouts = {"timeout": options.timeout_seconds, "websocket_timeout": options.websocket_timeout_seconds}
    for key, seconds in timeouts.items():
        if seconds and not TIMEOUT_SECONDS_MIN <= seconds <= TIMEOUT_DAYS_MAX * DAY_SECONDS:
            yield Problem(f"{key} is out of range", f"Give from {TIMEOUT_SECONDS_MIN}s to {TIMEOUT_DAYS_MAX}d.")
    if not 0 <= options.hsts_seconds <= HSTS_DAYS_MAX * DAY_SECONDS:
        yield Problem("hsts is out of range", f"Give at most {HSTS_DAYS_MAX}d.")
    if options.max_body_bytes < 0:
        yield Problem("max_body_size is negative", "Give a size, or 0 for no limit.")


def _header_problems(options: RouteOptions) -> Iterator[Problem]:
    headers, keys = options.response_headers, option_keys(options)
    size = sum(len(header.name) + len(header.value) for header in headers)
    if len(headers) > HEADERS_MAX or size > HEADER_BYTES_MAX:
        yield Problem(
            f"response_headers has {size:,} bytes in {len(headers)} headers",
            f"Give at most {HEADER_BYTES_MAX:,} bytes in {HEADERS_MAX} headers, and set the others in the application.",
        )
        return
    names: set[str] = set()
    for header in headers:
        name, subject = header.name.lower(), f"the response header {header.name!r}"
        if not _HEADER_NAME.fullmatch(header.name):
            yield Problem(f"{subject} has an invalid name", "Use up to 128 letters, digits and -_. without a colon.")
        elif name in _FRAMING_HEADERS:
            yield Problem(f"{subject} cannot be changed: clients need it to read the response", "Remove it.")
        elif name in names:
            yield Problem(f"{subject} is set twice", "Set it once. Header names are not case-sensitive.")
        elif (key := _HEADERS_OF_OPTIONS.get(name)) in keys:
            yield Problem(f"{subject} conflicts with {key}, which sets it", "Remove that header.")
        elif not (header.value.isascii() and header.value.isprintable()) or header.value != header.value.strip():
            yield Problem(
                f"{subject} has an invalid value",
                "Use one line of printable ASCII without outer spaces. In YAML, `>-` joins lines.",
            )
        names.add(name)
