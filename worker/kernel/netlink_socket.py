"""Netfilter netlink sockets: open one, read a dump, commit a transaction.

Other modules encode the requests. A socket belongs to the network namespace of the thread that created it.
"""

import os
import socket
from collections.abc import Iterator

from pyswarm.worker.kernel import netlink

RESPONSE_BYTES = 64 * 1024

_NETFILTER = 12


def new_socket(protocol: int = _NETFILTER) -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol)


def dump(sock: socket.socket, request: bytes, *, of: str) -> Iterator[bytes]:
    """Yield the response bodies of a dump request; `of` names what is listed. Raises OSError."""
    sock.send(request)
    while True:
        for kind, _, body in netlink.messages(sock.recv(RESPONSE_BYTES)):
            if kind not in (netlink.DONE, netlink.ERROR):
                yield body
            elif code := netlink.error_code(body):
                raise OSError(code, f"failed to list {of}: {os.strerror(code)}")
            else:
                return


def send_request(sock: socket.socket, request: bytes) -> int:
    """Return the first errno in the kernel's responses, or 0. All responses are queued by the time `send` returns."""
    sock.send(request)
    code = 0
    while True:
        try:
            responses = sock.recv(RESPONSE_BYTES, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return code
        for kind, _, body in netlink.messages(responses):
            code = code or (netlink.error_code(body) if kind == netlink.ERROR else 0)
