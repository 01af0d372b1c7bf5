"""The maps from a request's host and path to its route, and the rules that read them (pure).

Host names and paths of routes never appear in haproxy.cfg. A map is a prefix tree, so a request costs at most three
lookups for any number of routes: by its host, by the wildcard above it, and by no host.

A request is looked up as HOST + PATH + "/?". The key "shop.test/api/" therefore matches /api and everything below it
but not /apis, and the longer key "shop.test/api/?" matches only /api: a path cannot contain a question mark.

A value is SECTION/ROUTE_ID/ADDRESS:PORT. A map that an early release has stored has only ADDRESS:PORT, until the
proxy's files are next written.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property
from typing import Final

from pyswarm.manager.features.routes.haproxy.escaping import host_text, path_text
from pyswarm.manager.features.routes.haproxy.files import FILES_DIRECTORY, digest
from pyswarm.manager.features.routes.haproxy.forwarding import IS_FORWARDED
from pyswarm.manager.features.routes.haproxy.spellings import guarded_routes
from pyswarm.proto.model.routes import NO_OPTIONS, Route, RouteOptions

NOT_FOUND: Final = "none"
_PROTECTED: Final = "-protected"
_GUARDED: Final = "-guarded"
_OPTIONS_TAG: Final = re.compile(r"-[0-9a-f]{16}(-protected)?")

TARGET_ADDRESS: Final = "var(txn.target),field(3,/),field(1,:)"
TARGET_PORT: Final = "var(txn.target),field(2,:)"


@dataclass(frozen=True, slots=True)
class PooledTask:
    id: str
    address: str
    is_serving: bool


@dataclass(frozen=True, slots=True)
class TaskPool:
    """The tasks to which the proxy connects directly, for a sticky route."""

    service_id: str
    port: int
    tasks: tuple[PooledTask, ...] = field(hash=False)


@dataclass(frozen=True, slots=True)
class Backend:
    """A route with its service's virtual IP, which is empty until one is allocated. `page` is for maintenance."""

    route: Route
    address: str
    pool: TaskPool | None = None
    lacks_certificate: bool = False
    page: str = ""


class Action(StrEnum):
    FORWARD = "services"
    UNAVAILABLE = "unavailable"
    MAINTENANCE = "page"
    """With a page's number, this is no longer than REDIRECT_TO_HTTP, by which `map_bytes` counts."""
    UNCERTIFIED = "uncertified"
    """Takes the place of the redirect to HTTPS until the host has a certificate."""
    REDIRECT_TO_HTTPS = "redirect"
    """To `options.redirect`, or else to the request's own host."""
    REDIRECT_TO_HTTP = "redirect-http"


@dataclass(frozen=True)
class Section:
    """A backend section of haproxy.cfg. All routes with the same action, options and pool share one."""

    action: Action
    options: RouteOptions = NO_OPTIONS
    pool: TaskPool | None = None
    stripped_segments: int = 0
    is_guarded: bool = False
    """Whether its routes share their hosts with protection that they lack (spellings.py)."""
    adds_slash: bool = False
    """Whether browsers are redirected from the stripped prefix to PREFIX/, which an exact path does not match."""
    page_number: int = 0
    """Identifies the maintenance page, counting from 1."""

    @cached_property
    def name(self) -> str:
        variant = (f"{self.pool.service_id}:{self.pool.port}" if self.pool else "") + "/" * self.stripped_segments
        variant += "+" if self.adds_slash else ""
        suffix = (f"-{digest(variant)}" if variant else "") + (_GUARDED if self.is_guarded else "")
        return f"{self.action}{self.page_number or ''}{_options_tag(self.options)}{suffix}"


@dataclass(frozen=True, slots=True)
class Entry:
    section: Section
    backend: Backend


def map_entries(backends: Iterable[Backend]) -> dict[str, dict[str, Entry]]:
    """Return the entries of each protocol's map by their keys."""
    ordered = sorted(backends, key=lambda backend: (backend.route.protocol, backend.address, backend.route.target_port))
    https_hosts = {backend.route.host for backend in ordered if backend.route.protocol == "https"}
    guarded = guarded_routes(backend.route for backend in ordered)
    page_numbers = {page: number for number, page in enumerate(sorted({b.page for b in ordered} - {""}), start=1)}
    entries: dict[str, dict[str, Entry]] = {"http": {}, "https": {}}
    for backend in ordered:
        route, key = backend.route, route_key(backend.route)
        is_to_https = route.protocol == "https" or route.options.redirect in https_hosts
        if route.options.redirect:
            action = Action.REDIRECT_TO_HTTPS if is_to_https else Action.REDIRECT_TO_HTTP
        elif backend.page:
            action = Action.MAINTENANCE
        else:
            action = Action.FORWARD if backend.address else Action.UNAVAILABLE
        segments = route.path.rstrip("/").count("/") if route.options.strip_prefix else 0
        adds_slash = route.options.strip_prefix and not route.is_exact_path
        if action is Action.MAINTENANCE:
            section = Section(
                action, route.options, is_guarded=route in guarded, page_number=page_numbers[backend.page]
            )
        else:
            section = Section(action, route.options, backend.pool, segments, route in guarded, adds_slash)
        entries[route.protocol][key] = Entry(section, backend)
        if route.protocol == "https":
            section = plain_http_section(route.options)
            if backend.lacks_certificate and not section.options.redirect:
                section = Section(Action.UNCERTIFIED, section.options)
            entries["http"].setdefault(key, Entry(section, Backend(route, "")))
    return entries


def plain_http_section(options: RouteOptions) -> Section:
    """Return the section that answers plain HTTP requests for an HTTPS route. It never asks for a password."""
    # A browser learns a host's HSTS policy only from that host, over HTTPS.
    redirect = "" if options.hsts_seconds or options.is_protected else options.redirect
    return Section(Action.REDIRECT_TO_HTTPS, RouteOptions(redirect=redirect, response_headers=options.response_headers))


def map_files(entries: Mapping[str, Mapping[str, Entry]]) -> dict[str, str]:
    # The other paths of a host must not fall through to a wildcard, which may belong to another stack.
    fallbacks = {f"{host_text(entry.backend.route.host)}/": NOT_FOUND for entry in entries["http"].values()}
    files = {}
    for protocol, by_key in entries.items():
        values = fallbacks | {key: _value(entry, protocol) for key, entry in by_key.items()}
        files[f"{protocol}.map"] = "".join(f"{key} {value}\n" for key, value in sorted(values.items()))
    return files


def map_bytes(route: Route) -> int:
    """Return an upper bound on what a route adds to one map."""
    name = len(Action.REDIRECT_TO_HTTP) + 2 * len(_options_tag(route.options)) + len(_GUARDED)
    line = len(route_key(route)) + name + len(" /0123456789ab/255.255.255.255:65535\n")
    return line + len(f"{host_text(route.host)}/ {NOT_FOUND}\n") if route.path else line


def route_id(route: Route) -> str:
    """Return the value of `txn.route` for a route. It depends only on the protocol, the host and the path."""
    return digest(f"{route.protocol} {route_key(route)}")[:12]


def route_key(route: Route) -> str:
    path = path_text(route.path)
    return host_text(route.host) + (f"{path or '/'}/?" if route.is_exact_path else f"{path.rstrip('/')}/")


def lookup_rules(schemes: Sequence[str]) -> list[str]:
    """Set `txn.target` and `txn.route` from `txn.host`, `txn.path` and, if it has several values, `txn.scheme`.

    HTTPS comes first. A front may end TLS for an HTTP route too, so its unmatched requests are looked up again.
    """
    rules: list[str] = []
    for scheme in schemes:
        lookup = f"concat(,txn.path,/?),map_beg({FILES_DIRECTORY}/{scheme}.map)"
        has_scheme = f" {{ var(txn.scheme) -m str {scheme} }}" if scheme != schemes[-1] else ""
        if_missing = f"if !{{ var(txn.target) -m found }}{has_scheme}"
        if rules:
            rules.append(
                f"http-request unset-var(txn.target) if {IS_FORWARDED} {{ var(txn.target) -m str {NOT_FOUND} }}"
            )
        rules += [
            f"http-request set-var(txn.target) var(txn.host),{lookup}" + (f" {if_missing}" if len(schemes) > 1 else ""),
            f"""http-request set-var(txn.target) 'var(txn.host),regsub("^[^.]+","*"),{lookup}' {if_missing}""",
            f"http-request set-var(txn.target) str(),{lookup} {if_missing}",
        ]
    return [*rules, "http-request set-var(txn.route) var(txn.target),field(2,/)"]


def parse_route_maps(files: Mapping[str, bytes]) -> dict[str, dict[str, str]]:
    """Read the maps in the files of `render`, by protocol. A missing file is an empty map."""
    return {
        protocol: dict(line.split() for line in files.get(f"{protocol}.map", b"").decode().splitlines())
        for protocol in ("http", "https")
    }


def current_target(maps: Mapping[str, Mapping[str, str]], route: Route) -> tuple[str, int]:
    """Return the address and port to which `maps` send the requests that a route matches, or ("", 0)."""
    address, _, port = _current_value(maps, route).rpartition("/")[2].partition(":")
    return (address, int(port)) if port else ("", 0)


def has_current_options(maps: Mapping[str, Mapping[str, str]], route: Route) -> bool:
    """Return whether `maps` apply a route's options, and no others, to the requests that it matches."""
    tag = _OPTIONS_TAG.search(_current_value(maps, route).partition("/")[0])
    return (tag[0] if tag else "") == _options_tag(route.options)


def is_protected_now(maps: Mapping[str, Mapping[str, str]], route: Route) -> bool:
    """Return whether `maps` protect the requests that a route matches."""
    return _PROTECTED in _current_value(maps, route)


def protected_addresses(maps: Mapping[str, Mapping[str, str]]) -> dict[str, str]:
    """Return the address of each protected route in `maps`, by its key."""
    values = {key: value for by_key in maps.values() for key, value in by_key.items() if _PROTECTED in value}
    return {key: value.rpartition("/")[2].partition(":")[0] for key, value in values.items()}


def _current_value(maps: Mapping[str, Mapping[str, str]], route: Route) -> str:
    host, _, path = route_key(route).partition("/")
    for candidate in (host, re.sub(r"^[^.]+", "*", host), ""):
        key = f"{candidate}/{path}"
        while key:
            if value := maps[route.protocol].get(key):
                return value
            key = key[: key.rfind("/", 0, -1) + 1]
    return ""


def _options_tag(options: RouteOptions) -> str:
    return "" if options == NO_OPTIONS else f"-{digest(repr(options))}{_PROTECTED if options.is_protected else ''}"


def _value(entry: Entry, protocol: str) -> str:
    route, address = entry.backend.route, entry.backend.address
    lacks_address = entry.section.action in (Action.UNAVAILABLE, Action.MAINTENANCE) and not address
    has_target = route.protocol == protocol and not lacks_address
    target = f"{address}:{route.target_port}" if has_target else ""
    return f"{entry.section.name}/{route_id(route)}/{target}"
