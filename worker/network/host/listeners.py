"""Find the ports that host processes listen on, and the host's own addresses, in the calling thread's namespace."""

import errno
import socket
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from pyswarm.common.values.network_address import unmapped_address
from pyswarm.proto.errors import AlreadyExists, InvalidArgument
from pyswarm.worker.kernel import dumps
from pyswarm.worker.kernel.socket_tables import parse_endpoint

_TABLES = Path("/proc/thread-self/net")
_LOOPBACK6 = bytes(15) + b"\1"
_LISTENING_STATES = {"tcp": "0A", "udp": "07"}
"""The state of a socket that accepts packets from any peer (include/net/tcp_states.h)."""


def listening_ports() -> frozenset[tuple[str, int]]:
    """Return (protocol, port) of all listeners. Unlike `probe`, it never binds a port.

    Those at ::1 are left out: no rule takes their clients, and the worker's own relay listens there.
    """
    return frozenset(
        (protocol, port)
        for protocol in _LISTENING_STATES
        for address, port in _listeners(protocol)
        if address != _LOOPBACK6
    )


def ipv6_listening_ports(protocol: str) -> frozenset[int]:
    """Return the ports of the TCP or UDP listeners that other machines can reach over IPv6."""
    listeners = ((unmapped_address(packed), port) for packed, port in _listeners(protocol))
    return frozenset(port for ip, port in listeners if ip.version == 6 and not (ip.is_loopback or ip.is_link_local))


def loopback6_listening_ports(protocols: Iterable[str]) -> set[tuple[str, int]]:
    """Return (protocol, port) of the listeners that get the clients of ::1."""
    return {(kind, port) for kind in protocols for ip, port in _listeners(kind) if ip in (_LOOPBACK6, bytes(16))}


def _listeners(protocol: str) -> list[tuple[bytes, int]]:
    try:
        return dumps.listening_tcp_sockets() if protocol == "tcp" else _sockets(protocol)
    except OSError:  # fall back to the slower /proc tables
        return _sockets(protocol)


def _sockets(protocol: str) -> list[tuple[bytes, int]]:
    """Return each listener's packed address and port."""
    sockets = []
    for name in (protocol, f"{protocol}6"):
        with suppress(FileNotFoundError), (_TABLES / name).open() as table:  # a kernel without IPv6
            table.readline()
            for line in table:
                _, local, _, state = line.split()[:4]
                if state == _LISTENING_STATES[protocol]:
                    sockets.append(parse_endpoint(local))
                elif protocol == "tcp":
                    break  # listening sockets come first, and a million others may follow
    return sockets


def probe(protocol: str, port: int, address: str = "") -> None:
    """Raise AlreadyExists when a process of this machine listens on the port, at `address` if one is given."""
    kind = socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM
    with socket.socket(socket.AF_INET, kind) as sock:
        # With this option, a UDP socket would not notice a daemon that has set it too, such as a local resolver.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, protocol == "tcp" or not address)
        try:
            sock.bind((address or "0.0.0.0", port))
        except OSError as error:
            raise AlreadyExists(
                f"port {port}/{protocol} is in use on this node: {error.strerror}",
                remedy="Stop the process or container that uses it, or publish another port.",
            ) from error


def bind_error(protocol: str, address: str, port: int) -> str:
    """Return why the port cannot be bound, or "" if it can. Raises InvalidArgument for a non-local address."""
    kind = socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind) as sock:
        # For TCP this option only ignores closed connections, but two UDP sockets with it would share the port.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, protocol != "udp")
        if ":" in address:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        try:
            sock.bind((address, port if protocol != "sctp" else 0))
        except OSError as error:
            if error.errno == errno.EADDRNOTAVAIL:
                raise InvalidArgument(
                    f"failed to bind host port at {address}: cannot assign requested address",
                    remedy="Publish the port on one of this host's addresses.",
                ) from error
            return str(error.strerror).lower()
    return ""


def is_local_address(address: str) -> bool:
    """Whether an address is one of this machine's: only those can be bound."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as sock:
        try:
            sock.bind((address, 0))
        except OSError as error:
            # The second errno is for a link-local address without an interface.
            if error.errno not in (errno.EADDRNOTAVAIL, errno.EINVAL):
                raise
            return False
    return True
