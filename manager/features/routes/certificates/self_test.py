"""Request a host's HTTP-01 challenge URL as the CA will, because failed validations count against rate limits.

A user chooses the host, and the leader may reach servers that the user cannot. The only redirect that is followed is
therefore the one to the same URL with HTTPS, at the same address, and only a response's status is reported. Blocking.
"""

import secrets
import socket
import ssl
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Final

from pyswarm.manager.features.routes.certificates.jobs import SelfTestFailed

TIMEOUT_SECONDS: Final = 3.0
GRACE_SECONDS: Final = 2.0
"""A proxy that has just started needs a moment to listen and to appear in every node's routing mesh."""

HTTPS_PORT: Final = 443

_ADDRESSES_MAX: Final = 4
_REDIRECT_STATUSES: Final = (301, 302, 303, 307, 308)


def check_challenge_url(host: str, port: int, *, thumbprint: str) -> SelfTestFailed | None:
    """Return None if the proxy answers at one of the host's addresses: the others may be nodes that are down."""
    try:
        entries = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return SelfTestFailed(
            "the name does not resolve", f"Create an A or AAAA record that points {host} at one or more nodes."
        )
    # IPv4 first: a manager may have no IPv6 route to the nodes.
    addresses = list(dict.fromkeys(str(entry[4][0]) for entry in sorted(entries, key=lambda entry: entry[0])))
    deadline = time.monotonic() + GRACE_SECONDS
    while True:
        failures = []
        for address in addresses[:_ADDRESSES_MAX]:
            if (failure := _check_address(address, port, host=host, thumbprint=thumbprint)) is None:
                return None
            failures.append(failure)
        if time.monotonic() >= deadline:
            return failures[0]
        time.sleep(GRACE_SECONDS / 4)


def _check_address(
    address: str, port: int, *, host: str, thumbprint: str, uses_tls: bool = False
) -> SelfTestFailed | None:
    token = secrets.token_urlsafe(32)
    path, expected = f"/.well-known/acme-challenge/{token}", f"{token}.{thumbprint}".encode()
    try:
        with closing(HTTPConnection(address, port, timeout=TIMEOUT_SECONDS)) as connection:
            if uses_tls:
                connection.connect()
                connection.sock = _unverified_tls().wrap_socket(connection.sock, server_hostname=host)
            connection.request("GET", path, headers={"Host": host})
            with connection.getresponse() as response:
                if response.status == 200 and response.read(2 * len(expected)).rstrip() == expected:
                    return None
                result = f"HTTP status {response.status}"
                https_urls = (f"https://{host}{path}", f"https://{host}:{HTTPS_PORT}{path}")
                is_upgrade = response.status in _REDIRECT_STATUSES and response.headers["Location"] in https_urls
        if is_upgrade and not uses_tls:
            return _check_address(address, HTTPS_PORT, host=host, thumbprint=thumbprint, uses_tls=True)
    except ssl.SSLError:
        result = "the TLS handshake fails"
    except OSError as error:
        record = "AAAA" if ":" in address else "A"
        problem = "is closed" if isinstance(error, ConnectionRefusedError) else "does not answer"
        return SelfTestFailed(
            f"port {port} of {address} {problem}",
            f"Point an {record} record for {host} at a node, and open port {port} in the firewall: "
            "the CA validates there.",
        )
    except (HTTPException, ValueError):
        result = "not HTTP"
    return SelfTestFailed(
        f"another server answers on port {port} of {address} ({result})",
        f"Point {host} at a node, or have that server forward /.well-known/acme-challenge/ to one, "
        "at the port that `pyswarm proxy inspect --pretty` shows.",
    )


def _unverified_tls() -> ssl.SSLContext:
    """The CA does not verify the certificate either, since the host may have none yet."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context
