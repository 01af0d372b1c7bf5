"""Talk to the packet filter by netlink: open a socket, read a list, have a transaction obeyed.

What is asked, others encode. A socket is in the network namespace of the thread that made it.
"""

import os
import socket
from collections.abc import Iterator

from pyswarm.worker.network import netlink

ANSWER_BYTES = 64 * 1024

_NETFILTER = 12


def new_socket(protocol: int = _NETFILTER) -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol)


def dumped(door: socket.socket, request: bytes, *, of: str) -> Iterator[bytes]:
    """Yield the bodies of the answers to a request for a list `of` something. Raises OSError."""
    door.send(request)
    while True:
        for kind, _, body in netlink.messages(door.recv(ANSWER_BYTES)):
            if kind not in (netlink.DONE, netlink.ERROR):
                yield body
            elif code := netlink.refusal(body):
                raise OSError(code, f"the kernel does not list {of}: {os.strerror(code)}")
            else:
                return


def refusal(door: socket.socket, request: bytes) -> int:
    """Return the first errno with which the kernel refuses, or 0. It has done and said all when `send` returns."""
    door.send(request)
    code = 0
    while True:
        try:
            answers = door.recv(ANSWER_BYTES, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return code
        for kind, _, body in netlink.messages(answers):
            code = code or (netlink.refusal(body) if kind == netlink.ERROR else 0)
