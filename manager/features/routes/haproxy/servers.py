"""How the proxy connects to a service's tasks (pure): the protocol, the server name and the reuse of connections."""

from collections.abc import Iterable, Sequence
from typing import Final

from pyswarm.manager.features.routes.haproxy.maps import TARGET_ADDRESS, TARGET_PORT, Backend, Section

REUSE_MILLISECONDS: Final = 500
"""How long a connection to a task takes new requests after it opens. A task's drain delay must be longer."""

_POOL_KEY: Final = "var(txn.pool)"

_SERVER_NAME: Final = "var(txn.host,localhost)"
_HTTP2_BACKENDS: Final = ("h2c", "h2")
_TLS_BACKENDS: Final = ("https", "h2")

_HTTP2_CONNECTIONS: Final = 8
"""How many connections share the requests of one period. With one, a burst of streams would all reach the same task."""

# Certificates are not verified: the cluster assigns a task's address, and most tasks sign their own certificate.
_PROTOCOL_SETTINGS: Final = {
    "https": f" ssl verify none sni {_SERVER_NAME}",
    "h2c": " proto h2",
    "h2": f" ssl verify none sni {_SERVER_NAME} alpn h2,http/1.1",
}


def server_lines(section: Section) -> list[str]:
    """Return the server for the virtual IP, after the rules and defaults that the servers of sticky.py need too."""
    backend = section.options.backend
    lines = [f"http-request set-dst {TARGET_ADDRESS}", f"http-request set-dst-port {TARGET_PORT}"]
    # The kernel balances connections, not requests. The pool's key includes the time, so that a task which has left
    # load balancing soon gets no more requests.
    key = f"date(0,ms),div({REUSE_MILLISECONDS})"
    if backend in _HTTP2_BACKENDS:
        lines.append(f"http-request set-var(txn.lane) rand({_HTTP2_CONNECTIONS})")
        key += ",concat(-,txn.lane)"
    if backend in _TLS_BACKENDS:
        # Before 3.0 the key is the SNI. HAProxy hashes all of it, but OpenSSL sends only the part before a NUL byte.
        lines += [f"http-request set-var(txn.period) {key}", "http-request set-var(txn.nul) str(%00),url_dec"]
        key = f"{_SERVER_NAME},concat(,txn.nul),concat(,txn.period)"
    if section.pool:  # a variable keeps the lines of many servers short
        lines.append(f"http-request set-var(txn.pool) {key}")
        key = _POOL_KEY
    return [
        *lines,
        "http-reuse always",
        # Without pool-low-conn, expired connections fill the pool until they are purged, and new ones are not kept.
        f"default-server pool-low-conn 4096 pool-purge-delay 250ms{_PROTOCOL_SETTINGS.get(backend, '')}",
        *with_pool_key(["server virtual-ip 0.0.0.0:0" + (" backup" if section.pool else "")], key),
    ]


def with_pool_key(servers: Sequence[str], key: str = _POOL_KEY) -> list[str]:
    """Add the key to each `server` line, because 3.0 ignores `pool-conn-name` on `default-server`."""
    return [
        ".if version_atleast(3.0)",
        *(f"{server} pool-conn-name {key}" for server in servers),
        ".else",
        *(f"{server} sni {key}" for server in servers),
        ".endif",
    ]


def http2_hosts(backends: Iterable[Backend]) -> set[str]:
    """Return the hosts for which port 443 must offer HTTP/2 with any version of HAProxy, because gRPC requires it."""
    routes = (backend.route for backend in backends)
    return {route.host for route in routes if route.protocol == "https" and route.options.backend in _HTTP2_BACKENDS}
