"""Read a container's TCP sockets from the kernel's tables, so that its program sees no probe connections."""

import socket
import struct
from collections.abc import Collection
from pathlib import Path

_TCP_LISTEN = "0A"
"""TCP_LISTEN, as proc_net_tcp prints it."""
_TCP_SENDING = ("01", "04")
"""TCP_ESTABLISHED, and TCP_FIN_WAIT1: the program has closed the socket, but the peer has not received all data."""


def has_listener(pid: int, ports: Collection[int]) -> bool:
    """Return whether the network namespace of `pid` has a listener on one of these ports; True if `pid` has ended."""
    try:
        return not _listening_ports(Path(f"/proc/{pid}/net")).isdisjoint(ports)
    except (FileNotFoundError, ProcessLookupError):
        return True


def has_connection(pid: int, address: str) -> bool:
    """Return whether the network namespace of `pid` has a TCP connection at this local IPv4 address. Blocking."""
    tables = Path(f"/proc/{pid}/net")
    mapped = socket.inet_pton(socket.AF_INET6, f"::ffff:{address}")
    return _has_connection(tables / "tcp", mapped[-4:]) or _has_connection(tables / "tcp6", mapped)


def _has_connection(path: Path, address: bytes) -> bool:
    printed = "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", address))
    try:
        with path.open() as table:
            rows = (line.split()[:4] for line in table)
            return any(state in _TCP_SENDING and local.startswith(printed) for _, local, _, state in rows)
    except (FileNotFoundError, ProcessLookupError):  # the process has ended, or the kernel lacks IPv6
        return False


def _listening_ports(tables: Path) -> set[int]:
    ports: set[int] = set()
    for suffix in ("", "6"):
        # Counting costs nothing; to list the sockets, the kernel goes through the buckets of the whole machine.
        counts = tables / f"sockstat{suffix}"
        if (suffix and not counts.exists()) or f"TCP{suffix}: inuse 0" in counts.read_text():
            continue
        with (tables / f"tcp{suffix}").open() as table:
            next(table)
            for line in table:
                _, local, _, state = line.split()[:4]
                if state != _TCP_LISTEN:
                    break  # listeners come first
                ports.add(int(local.rpartition(":")[2], 16))
    return ports
