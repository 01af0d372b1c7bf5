"""Netlink sockets: open one, read a dump, commit a transaction, receive notifications.

Other modules encode the requests. A socket belongs to the network namespace of the thread that created it.
"""

import errno
import os
import socket
from collections.abc import Iterable, Iterator

from pyswarm.worker.kernel import netlink

RESPONSE_BYTES = 64 * 1024

NFTABLES_GROUPS = (7,)
"""`NFNLGRP_NFTABLES`: the notifications that `nft monitor` reads."""

_NETFILTER = 12


def new_socket(protocol: int = _NETFILTER) -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol)


def subscribe(groups: Iterable[int], protocol: int = _NETFILTER) -> socket.socket:
    """Return a non-blocking socket that receives the notifications of these multicast groups. Raises OSError."""
    sock = new_socket(protocol)
    try:
        sock.bind((0, sum(1 << (group - 1) for group in groups)))
    except OSError:
        sock.close()
        raise
    sock.setblocking(False)
    return sock


def pending(sock: socket.socket, size: int = RESPONSE_BYTES) -> Iterator[bytes | None]:
    """Yield the first `size` bytes of each queued datagram, and None where the buffer overflowed and lost some."""
    while True:
        try:
            yield sock.recv(size, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            yield None


def dump(sock: socket.socket, request: bytes, *, action: str) -> Iterator[bytes]:
    """Yield the response bodies up to the end of a dump, or an acknowledgement. Raises OSError, naming `action`."""
    sock.send(request)
    while True:
        for kind, _, body in netlink.messages(sock.recv(RESPONSE_BYTES)):
            if kind not in (netlink.DONE, netlink.ERROR):
                yield body
            elif code := netlink.error_code(body):
                raise OSError(code, f"failed to {action}: {os.strerror(code)}")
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
