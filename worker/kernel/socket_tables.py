"""Read a container's sockets from the kernel's tables, so that its program sees no probe connections."""

import socket
import struct
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

from pyswarm.common.values.network_address import unmapped_address
from pyswarm.proto.model.objects import Listeners

_TCP_LISTEN = "0A"
"""TCP_LISTEN, as proc_net_tcp prints it."""
_TCP_SENDING = ("01", "04")
"""TCP_ESTABLISHED, and TCP_FIN_WAIT1: the program has closed the socket, but the peer has not received all data."""
_TCP_IDLE = (_TCP_LISTEN, "05", "06")
"""Also TCP_FIN_WAIT2 and TCP_TIME_WAIT, in which the peer has received everything."""


def has_listener(pid: int, ports: Collection[int]) -> bool:
    """Return whether the network namespace of `pid` has a listener on one of these ports; True if `pid` has ended."""
    try:
        return any(port in ports for _, port in _listening_sockets(Path(f"/proc/{pid}/net")))
    except (FileNotFoundError, ProcessLookupError):
        return True


def read_listeners(pid: int) -> Listeners | None:
    """Return what listens in the network namespace of `pid`; None if that is unknown. Blocks for milliseconds."""
    try:
        return listeners_of(_listening_sockets(Path(f"/proc/{pid}/net")))
    except OSError:  # `pid` has ended, or the agent is out of file descriptors: no reason to fail a task
        return None


def listeners_of(sockets: Iterable[tuple[bytes, int]]) -> Listeners:
    """Group listening sockets, each a packed address and a port, by who can reach them."""
    reachable: set[int] = set()
    on_loopback: set[int] = set()
    for packed, port in sockets:
        # Java binds 127.0.0.1 as an IPv4-mapped address.
        (on_loopback if unmapped_address(packed).is_loopback else reachable).add(port)
    return Listeners(tuple(sorted(reachable)), tuple(sorted(on_loopback - reachable)))


def accepted_connections() -> int:
    """Return how many TCP connections the calling thread's network namespace has ever accepted. Raises OSError."""
    lines = Path("/proc/thread-self/net/snmp").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith("Tcp:"))
    return int(values[names.index("PassiveOpens")])


def has_connection(pid: int, address: str) -> bool:
    """Return whether the network namespace of `pid` has a TCP connection at this local IPv4 address. Blocking."""
    tables = Path(f"/proc/{pid}/net")
    mapped = socket.inet_pton(socket.AF_INET6, f"::ffff:{address}")
    return _has_connection(tables / "tcp", mapped[-4:]) or _has_connection(tables / "tcp6", mapped)


def _has_connection(path: Path, address: bytes) -> bool:
    hex_address = "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", address))
    try:
        return any(state in _TCP_SENDING and local.startswith(hex_address) for local, state in _rows(path))
    except (FileNotFoundError, ProcessLookupError):  # the process has ended, or the kernel lacks IPv6
        return False


def is_idle(pid: int) -> bool:
    """Return whether the network namespace of `pid` is certain to have no request in progress. Blocking.

    Any UDP socket that other hosts can reach may have one.
    """
    tables = Path(f"/proc/{pid}/net")
    try:
        return all(state in _TCP_IDLE for _, state in _sockets(tables, "tcp")) and all(
            unmapped_address(parse_endpoint(local)[0]).is_loopback for local, _ in _sockets(tables, "udp")
        )
    except OSError:  # `pid` has ended, or the agent is out of file descriptors
        return False


def _listening_sockets(tables: Path) -> Iterator[tuple[bytes, int]]:
    for table in _used_tables(tables, "tcp"):
        for local, state in _rows(table):
            if state != _TCP_LISTEN:
                break  # listeners come first
            yield parse_endpoint(local)


def _sockets(tables: Path, protocol: str) -> Iterator[tuple[str, str]]:
    for table in _used_tables(tables, protocol):
        yield from _rows(table)


def _used_tables(tables: Path, protocol: str) -> Iterator[Path]:
    for suffix in ("", "6"):
        # Counting is cheap, whereas listing makes the kernel scan the hash buckets of the whole machine.
        counts = tables / f"sockstat{suffix}"
        if (not suffix or counts.exists()) and f"{protocol.upper()}{suffix}: inuse 0" not in counts.read_text():
            yield tables / f"{protocol}{suffix}"


def _rows(path: Path) -> Iterator[tuple[str, str]]:
    """Yield the local endpoint and the state of each socket."""
    with path.open() as table:
        table.readline()
        for line in table:
            _, local, _, state = line.split()[:4]
            yield local, state


def parse_endpoint(text: str) -> tuple[bytes, int]:
    """Return the packed address and the port of a socket in the kernel's tables."""
    address, _, port = text.partition(":")
    words = struct.iter_unpack("!I", bytes.fromhex(address))  # each word is printed in host byte order
    return b"".join(struct.pack("=I", word) for (word,) in words), int(port, 16)
