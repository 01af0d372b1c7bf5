"""Render routes as HAProxy's files (pure). They work with HAProxy 2.6 and later.

Host names and paths never appear in haproxy.cfg, only in maps and in the certificate list. A map is a prefix tree, so
a request costs at most three lookups for any number of routes: by its host, by the wildcard above it, and by no host.

A request is looked up as HOST + PATH + "/?". The key "shop.test/api/" therefore matches /api and everything below it
but not /apis, and the longer key "shop.test/api/?" matches only /api: a path cannot contain a question mark.
"""

import hashlib
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import quote

from pyswarm.proto.model.routes import CONNECTION_DRAIN_SECONDS, Route

FILES_DIRECTORY: Final = "/etc/pyswarm-proxy"
RUN_DIRECTORY: Final = "/run/pyswarm-proxy"
PLACEHOLDER_FILE: Final = "placeholder.pem"
READINESS_PORT: Final = 8404
KEEP_ALIVE_SECONDS: Final = 30

REUSE_MILLISECONDS: Final = 500
"""How long a connection to a task takes new requests after it opens. A task's drain delay must be longer."""

ROUTE_BYTES_MAX: Final = 500_000
"""The limit on the sum of `route_bytes`. Each file then fits into a config, and all of them into one Raft entry."""

_BUFFER_BYTES: Final = 72 * 1024
"""Holds 64 KiB of headers, 8 bytes of HAProxy's own for each, and the headers that the proxy adds."""

_HEADERS_MAX: Final = 1024

_REPORTS_TRUNCATION: Final = (
    "version_atleast(3.2) || version_atleast(3.0.9) && version_before(3.1)"
    " || version_atleast(2.8.15) && version_before(2.9)"
)
"""Other versions end a truncated chunked response over HTTP/2 as if it were complete, and no setting changes that."""

_NOT_FOUND: Final = "none"
_REDIRECT: Final = "redirect"
_UNAVAILABLE: Final = "unavailable"


@dataclass(frozen=True, slots=True)
class Backend:
    """A route with its service's virtual IP, which is empty until one is allocated."""

    route: Route
    address: str


def render(backends: Iterable[Backend], certificates: Mapping[str, str], thumbprint: str) -> dict[str, bytes]:
    """Return the files by name. `certificates` maps hosts to the ids of secrets that `inspect_pem` cleaned."""
    assert re.fullmatch(r"[A-Za-z0-9_-]*", thumbprint), "a thumbprint is in base64url"
    ordered = sorted(backends, key=lambda backend: (backend.route.protocol, backend.address, backend.route.target_port))
    files = {
        "http.map": _route_map(ordered, "http"),
        "https.map": _route_map(ordered, "https"),
        "certificates.list": _certificate_list(certificates),
    }
    generation = _digest(repr((files, sorted(certificates.items()), _configuration(thumbprint, generation=""))))
    files |= {"haproxy.cfg": _configuration(thumbprint, generation=generation), "generation": f"{generation}\n"}
    return {name: text.encode() for name, text in files.items()}


def route_bytes(route: Route) -> int:
    """Return an upper bound on what a route adds to any one file."""
    line = len(_key(route)) + len(" 255.255.255.255:65535\n")
    return line + len(f"{_host_text(route.host)}/ {_NOT_FOUND}\n") if route.path else line


def certificate_files(certificates: Mapping[str, str]) -> dict[str, str]:
    """Return the file name of each secret by its id. The name depends on the host, so a renewal keeps it."""
    return {id: f"{_digest(host)}.pem" for host, id in sorted(certificates.items(), reverse=True)}


def parse_route_maps(files: Mapping[str, bytes]) -> dict[str, dict[str, str]]:
    """Read the maps in the files of `render`, by protocol. A missing file is an empty map."""
    return {
        protocol: dict(line.split() for line in files.get(f"{protocol}.map", b"").decode().splitlines())
        for protocol in ("http", "https")
    }


def parse_certificate_list(files: Mapping[str, bytes]) -> dict[str, str]:
    """Read the path of each host's certificate in the files of `render`."""
    _placeholder, _, lines = files.get("certificates.list", b"").decode().partition("\n")
    return {host: f"{FILES_DIRECTORY}/{name}" for name, host in map(str.split, lines.splitlines())}


def current_target(maps: Mapping[str, Mapping[str, str]], route: Route) -> tuple[str, int]:
    """Return the address and port to which `maps` send the requests that a route matches, or ("", 0)."""
    host, _, path = _key(route).partition("/")
    for candidate in (host, re.sub(r"^[^.]+", "*", host), ""):
        key = f"{candidate}/{path}"
        while key:
            if target := maps[route.protocol].get(key):
                address, _, port = target.partition(":")
                return (address, int(port)) if port else ("", 0)
            key = key[: key.rfind("/", 0, -1) + 1]
    return "", 0


def _route_map(backends: Sequence[Backend], protocol: str) -> str:
    targets: dict[str, str] = {}
    for backend in backends:
        route = backend.route
        if route.protocol == protocol:
            targets[_key(route)] = f"{backend.address}:{route.target_port}" if backend.address else _UNAVAILABLE
        elif protocol == "http":
            targets.setdefault(_key(route), _REDIRECT)
    # The other paths of a host must not fall through to a wildcard, which may belong to another stack.
    for backend in backends:
        targets.setdefault(f"{_host_text(backend.route.host)}/", _NOT_FOUND)
    return "".join(f"{key} {target}\n" for key, target in sorted(targets.items()))


def _key(route: Route) -> str:
    path = quote(route.path, safe="/%!$&'()*+,;=:@[]|^")
    return _host_text(route.host) + (f"{path or '/'}/?" if route.is_exact_path else f"{path.rstrip('/')}/")


def _host_text(host: str) -> str:
    """Quote a host for a map. A valid host is unchanged; an invalid one becomes a word that no request matches."""
    return quote(host, safe="*")


def _certificate_list(certificates: Mapping[str, str]) -> str:
    """Each line names its host, so the other names in a certificate cannot take over another route's handshakes."""
    names = certificate_files(certificates)
    lines = [f"{names[id]} {_host_text(host)}\n" for host, id in sorted(certificates.items()) if host]
    return "".join([f"{PLACEHOLDER_FILE} placeholder.invalid\n", *lines])


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def _configuration(thumbprint: str, *, generation: str) -> str:
    period = f"date(0,ms),div({REUSE_MILLISECONDS})"
    # Without pool-low-conn, expired connections fill the pool until they are purged, and new ones are not kept.
    server = "server virtual-ip 0.0.0.0:0 pool-low-conn 4096 pool-purge-delay 250ms"
    bind_https = f"bind :443 ssl crt-list {FILES_DIRECTORY}/certificates.list strict-sni"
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
    tune.http.maxhdr {_HEADERS_MAX}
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
    timeout client 5m
    timeout client-fin 30s
    timeout server 5m
    timeout tunnel 1h

frontend readiness
    bind :{READINESS_PORT}
    monitor-uri /ready

frontend http
    bind :80
{_challenge_rule(thumbprint)}
{_routing_rules("http", 80)}

frontend https
.if {_REPORTS_TRUNCATION}
    {bind_https} alpn h2,http/1.1
.else
    {bind_https} alpn http/1.1
.endif
{_routing_rules("https", 443)}

backend {_REDIRECT}
    http-request redirect location https://%[var(txn.host)]%[pathq] code 308

backend {_NOT_FOUND}
    http-request return status 404 content-type text/plain string "No route matches this host and path.\\n"

backend {_UNAVAILABLE}
    http-request return status 503 content-type text/plain string "The service has no address yet.\\n"

backend services
    # Log only the requests that get no valid response from their service.
    http-request set-log-level err
    http-response set-log-level silent
    http-request set-dst var(txn.target),field(1,:)
    http-request set-dst-port var(txn.target),field(2,:)
    # The kernel balances connections, not requests. The pool's key includes the time, so that a task which has left
    # load balancing soon gets no more requests. Before 3.0 the SNI is that key, even without TLS.
    http-reuse always
.if version_atleast(3.0)
    {server} pool-conn-name {period}
.else
    {server} sni {period}
.endif
"""


def _challenge_rule(thumbprint: str) -> str:
    """Answer HTTP-01 (RFC 8555, section 8.3). A token has at least 128 bits, in base64url."""
    if not thumbprint:
        return ""
    prefix = "/.well-known/acme-challenge/"
    return (
        f'    http-request return status 200 content-type text/plain lf-string "%[path,field(4,/)].{thumbprint}"'
        f" if {{ path_beg {prefix} }} {{ path_reg '^{prefix}[A-Za-z0-9_-]{{22,128}}$' }}"
    )


def _routing_rules(protocol: str, port: int) -> str:
    set_target = "http-request set-var(txn.target)"
    lookup = f"concat(,txn.path,/?),map_beg({FILES_DIRECTORY}/{protocol}.map)"
    is_found = "{ var(txn.target) -m found }"
    return f"""\
    log stderr format raw daemon err
    log-format "request failed: status=%ST termination_state=%ts target=%[var(txn.target)] \
host=%[var(txn.host),json(ascii)]"
    http-request set-var(txn.host) req.fhdr(host),field(1,:),rtrim(.),lower
    http-request set-var(txn.path) path
    # Either could reach a path of a service that has no route.
    http-request deny status 400 if {{ req.fhdr(host) -m sub / @ }}
    http-request deny status 400 if {{ var(txn.path) -m sub .. %2e %2E }} \
{{ var(txn.path) -i -m reg '(/|%2f)([.]|%2e){{2}}(/|%2f|;|$)' }}
    {set_target} var(txn.host),{lookup}
    {set_target} 'var(txn.host),regsub("^[^.]+","*"),{lookup}' unless {is_found}
    {set_target} str(),{lookup} unless {is_found}
    # CGI and WSGI servers read an underscore as a dash.
    http-request del-header '^(x[-_]forwarded[-_]|x[-_]real[-_]ip$|forwarded$)' -m reg
    http-request add-header x-real-ip %[src]
    http-request add-header x-forwarded-for %[src]
    http-request add-header x-forwarded-host %[req.fhdr(host)]
    http-request add-header x-forwarded-proto {protocol}
    http-request add-header x-forwarded-port {port}
    use_backend services if {{ var(txn.target) -m sub : }}
    use_backend %[var(txn.target)]
    default_backend {_NOT_FOUND}"""
