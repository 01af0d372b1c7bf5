"""A conntrack entry as a value (pure). conntrack.py lists and deletes entries."""

from msgspec import Struct


class ConntrackEntry(Struct, frozen=True):
    """One tracked flow; all its packets take the same path as the first.

    The first went from `source` to `address` and `port`; the backend is its destination after DNAT, the same unless a
    rule changed it. `protocol` is "tcp", "udp", "sctp" or a number; ports are 0 where it has none. `key` identifies the
    entry to the kernel.
    """

    address: str
    port: int
    backend_address: str
    backend_port: int
    key: bytes = b""
    protocol: str = "udp"
    source: str = ""
    source_port: int = 0
    is_answered: bool = False
    mark: int = 0

    @property
    def is_dnat(self) -> bool:
        return (self.address, self.port) != (self.backend_address, self.backend_port)
