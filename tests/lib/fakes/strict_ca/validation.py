"""HTTP-01 validation (RFC 8555, section 8.3)."""

import socket
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection, HTTPException

from lib.fakes.strict_ca.protocol import Problem
from lib.util.timeouts import TIMEOUT_SECONDS

USER_AGENT = "strict-ca validation"
_BODY_BYTES_MAX = 128


def validate(
    new_socket: Callable[[], socket.socket], *, host: str, address: str | None, port: int, key_authorization: str
) -> Problem | None:
    if address is None:
        return Problem(400, "dns", f"NXDOMAIN for the A and AAAA records of {host}")
    path = f"/.well-known/acme-challenge/{key_authorization.partition('.')[0]}"
    target = f"{address}: http://{host}{path}"
    try:
        with closing(HTTPConnection(host)) as connection:
            connection.sock = new_socket()
            connection.sock.settimeout(TIMEOUT_SECONDS)
            connection.sock.connect((address, port))
            connection.request("GET", path, headers={"User-Agent": USER_AGENT})
            with connection.getresponse() as response:
                status, body = response.status, response.read(_BODY_BYTES_MAX).decode(errors="replace")
    except (OSError, HTTPException) as error:
        return Problem(400, "connection", f"{target}: {error}")
    if status != 200 or body.rstrip() != key_authorization:
        return Problem(403, "unauthorized", f"{target}: got status {status} and {body!r}")
    return None
