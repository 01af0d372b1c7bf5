"""Assemble HAProxy's files from the rules of the neighbouring modules (pure). They work with HAProxy 2.6 and later.

A frontend looks a request up in the maps, which name a backend section. Only that section's rules run, so the cost of
a request does not depend on the options of other routes.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from pyswarm.manager.features.routes.haproxy import (
    access,
    forwarding,
    maps,
    options,
    pages,
    servers,
    statistics,
    sticky,
)
from pyswarm.manager.features.routes.haproxy.files import FILES_DIRECTORY, RUN_DIRECTORY, certificate_list, digest
from pyswarm.manager.features.routes.haproxy.maps import NOT_FOUND, Action, Backend, Section
from pyswarm.manager.features.routes.haproxy.passwords import password_sections
from pyswarm.manager.features.routes.htpasswd import PasswordFile
from pyswarm.proto.model.routes import CONNECTION_DRAIN_SECONDS, ProxySpec, Route

READINESS_PORT: Final = 8404
KEEP_ALIVE_SECONDS: Final = 30

ROUTE_BYTES_MAX: Final = 1_000_000
"""The limit on the sum of `route_bytes`. Each map then fits into a config."""

OPTION_BYTES_MAX: Final = 1_100_000
"""The limit on `option_bytes`. With the tasks of sticky routes, haproxy.cfg then fits into one Raft entry."""

_REWRITE_BYTES: Final = 6 * 1024
"""The part of a buffer that stays free for the headers that the proxy adds, including a route's response headers."""

_BUFFER_BYTES: Final = 71 * 1024 + _REWRITE_BYTES
"""Holds 64 KiB of headers, and 8 bytes of HAProxy's own for each."""

_POOL_CACHE_BYTES: Final = 32 * _BUFFER_BYTES
"""Each thread's cache of free objects. The default holds 32 buffers of the default size, but only six of these.

A few concurrent requests would then evict all other objects too, and each request would allocate them again.
"""

_HEADERS_MAX: Final = 1024

_DEFAULT_SPEC: Final = ProxySpec()
_LARGEST_SPEC: Final = ProxySpec(http_port=1, https_port=2, has_access_log=True)
"""The settings with which a section is longest."""


def render(
    backends: Iterable[Backend],
    certificates: Mapping[str, str],
    thumbprint: str,
    spec: ProxySpec = _DEFAULT_SPEC,
    password_files: Mapping[str, PasswordFile] | None = None,
) -> dict[str, bytes]:
    """Return the files by name. `certificates` maps hosts to the ids of secrets that `inspect_pem` cleaned.

    With `password_files`, haproxy.cfg contains their hashes.
    """
    password_files = password_files or {}
    assert re.fullmatch(r"[A-Za-z0-9_-]*", thumbprint), "a thumbprint is in base64url"
    entries = maps.map_entries(backends)
    distinct = {entry.section for by_key in entries.values() for entry in by_key.values()}
    sections = sorted(distinct, key=lambda section: section.name)
    http2_hosts = servers.http2_hosts(entry.backend for entry in entries["https"].values())
    files = maps.map_files(entries) | {"certificates.list": certificate_list(certificates, http2_hosts)}
    uncertified_hosts = {e.backend.route.host for e in entries["https"].values() if e.backend.lacks_certificate}
    files |= forwarding.forwarding_files(spec, uncertified_hosts)
    files |= access.access_files(entries)
    files |= pages.page_files(entries)
    proxies = "\n".join(
        [
            *(_frontend(spec, protocol, thumbprint, sections) for protocol in ("http", "https")),
            *(_backend(spec, section, password_files) for section in sections),
            *statistics.statistics_sections(),
            *password_sections(password_files),
        ]
    )
    generation = digest(repr((files, sorted(certificates.items()), _preamble(generation=""), proxies)))
    files |= {"haproxy.cfg": f"{_preamble(generation=generation)}\n{proxies}", "generation": f"{generation}\n"}
    files = access.with_generation_check(files, sections, generation)
    return {name: text.encode() for name, text in files.items()}


def route_bytes(route: Route) -> int:
    """Return an upper bound on what a route adds to any one map."""
    return maps.map_bytes(route)


def option_bytes(
    routes: Iterable[Route],
    password_files: Mapping[str, PasswordFile],
    pages_by_route: Mapping[Route, str] | None = None,
) -> int:
    """Return what the options of routes add to haproxy.cfg. Counting stops soon after OPTION_BYTES_MAX."""
    # Each route is counted in the largest state that it can reach without a checked write. task_pools.py counts pools.
    backends = [Backend(route, "0.0.0.0", lacks_certificate=True) for route in routes]
    route_counts = _route_counts(backends)
    if pages_by_route:
        route_counts |= _route_counts(replace(each, page=pages_by_route.get(each.route, "")) for each in backends)
    total = sum(map(len, password_sections(password_files)))
    for section, count in route_counts.items():
        if total > OPTION_BYTES_MAX:
            break
        # A section splits while only some of its routes have an address or a certificate, or need their guard.
        total += min(count, 4 if section.is_guarded else 2) * section_bytes(section, password_files)
    return total


def section_bytes(section: Section, password_files: Mapping[str, PasswordFile]) -> int:
    """Return an upper bound on a section's size in haproxy.cfg."""
    return len(_backend(_LARGEST_SPEC, section, password_files)) + 1


def _route_counts(backends: Iterable[Backend]) -> Counter[Section]:
    return Counter(entry.section for by_key in maps.map_entries(backends).values() for entry in by_key.values())


def _preamble(*, generation: str) -> str:
    shared_lines = "\n    ".join(options.default_lines())
    return f"""\
global
    log stderr format short daemon warning
    # Without a limit, HAProxy sizes its tables by the container's limit on open files, which can be a billion.
    fd-hard-limit 131072
    hard-stop-after {CONNECTION_DRAIN_SECONDS}s
    # Bounds the memory of old workers. The default differs between versions.
    mworker-max-reloads 100
    # The cache is for long lists of patterns; the maps are trees and do not use it.
    tune.pattern.cache-size 0
    tune.bufsize {_BUFFER_BYTES}
    tune.maxrewrite {_REWRITE_BYTES}
    tune.http.maxhdr {_HEADERS_MAX}
    .if version_atleast(3.0)
    tune.memory.hot-size {_POOL_CACHE_BYTES}
    .endif
    crt-base {FILES_DIRECTORY}
    ssl-load-extra-files none
    ssl-default-bind-options ssl-min-ver TLSv1.2
    ssl-default-bind-ciphers ECDHE+AESGCM:ECDHE+CHACHA20
    # The socket's name shows which files were loaded.
    stats socket {RUN_DIRECTORY}/{generation}.sock mode 600 level user

defaults
    mode http
    option idle-close-on-response
    retries 3
    timeout connect 2s
    timeout http-request 30s
    timeout http-keep-alive {KEEP_ALIVE_SECONDS}s
    timeout client-fin 30s
    {shared_lines}

frontend readiness
    bind :{READINESS_PORT}
    monitor-uri /ready

backend {NOT_FOUND}
    http-request return status 404 content-type text/plain string "No route matches this host and path.\\n"
"""


def _frontend(spec: ProxySpec, protocol: str, thumbprint: str, sections: Iterable[Section]) -> str:
    first_rules = [*options.measuring_rules(sections), *forwarding.client_rules(spec, protocol)]
    return _block(
        f"frontend {protocol}",
        *forwarding.bind_lines(spec, protocol),
        # HAProxy wants tcp-request rules before all others.
        *sorted(first_rules, key=lambda rule: not rule.startswith("tcp-request")),
        *forwarding.challenge_rules(thumbprint),
        *access.request_rules(),
        *maps.lookup_rules(forwarding.possible_schemes(spec, protocol)),
        *statistics.frontend_log_lines(spec),
        *forwarding.header_rules(spec, protocol),
        "use_backend %[var(txn.target),field(1,/)]",
        f"default_backend {NOT_FOUND}",
    )


def _backend(spec: ProxySpec, section: Section, password_files: Mapping[str, PasswordFile]) -> str:
    lines = statistics.with_failure_marks(spec, section, access.access_rules(section, password_files))
    headers = options.response_header_rules(section.options)
    if section.action is Action.MAINTENANCE:
        return _block(f"backend {section.name}", *lines, *headers, *pages.page_rules(section))
    if section.action is Action.FORWARD:
        lines += [*options.forwarding_lines(section), *servers.server_lines(section), *sticky.sticky_rules(section)]
    elif section.action is Action.UNAVAILABLE:
        lines.append("http-request deny deny_status 503")
    else:
        if not section.options.redirect:
            lines += forwarding.upgrade_rules(lacks_certificate=section.action is Action.UNCERTIFIED)
        lines += options.redirect_rules(spec, section)
    return _block(f"backend {section.name}", *lines, *headers)


def _block(heading: str, *lines: str) -> str:
    return "\n    ".join([heading, *lines]) + "\n"
