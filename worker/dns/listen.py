"""Create the sockets of `pyswarm-names` and send them over standard input, which is a unix socket.

    python -m pyswarm.worker.dns.listen ROOT

A helper process of pyswarmd, which cannot enter the overlay namespace itself.
"""

import os
import socket
import sys
from pathlib import Path

from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.kernel.socket_buffers import enlarge_buffer
from pyswarm.worker.supervisor.dns_sockets import DnsSockets

RECEIVE_BUFFER_BYTES = 4 << 20
"""Enough for about ten thousand queries, as the kernel accounts them: they queue here while the server restarts."""
LISTEN_BACKLOG = 1_024

_IP_FREEBIND = 15
"""linux/in.h."""


def listen(paths: NodePaths) -> DnsSockets:
    """Create the DNS and handover sockets. Raises OSError."""
    datagrams, listener = namespaces.within(paths.overlay_namespace, _bind_port_53)
    handover = socket.socket(socket.AF_UNIX)
    os.fchmod(handover.fileno(), 0o600)  # the file gets the socket's mode
    paths.names_socket.unlink(missing_ok=True)
    handover.bind(str(paths.names_socket))
    handover.listen()
    return DnsSockets(datagrams, listener, handover)


def _bind_port_53() -> tuple[socket.socket, socket.socket]:
    datagrams, listener = socket.socket(type=socket.SOCK_DGRAM), socket.socket()
    enlarge_buffer(datagrams, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, True)
    for sock in (datagrams, listener):
        # The worker may still be setting up the namespace.
        sock.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, True)
        sock.bind((EMBEDDED_DNS_ADDRESS, 53))
    listener.listen(LISTEN_BACKLOG)
    return datagrams, listener


def main() -> None:
    try:
        with socket.socket(fileno=sys.stdin.fileno()) as parent:
            listen(NodePaths(Path(sys.argv[1]))).send(parent)
    except OSError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
