"""A conntrack entry as a value (pure). conntrack.py lists and deletes entries."""

from msgspec import Struct


class ConntrackEntry(Struct, frozen=True):
    """One tracked flow; all its packets take the same path as the first.

    The first packet went from `source` to `address` and `port`. The backend is the destination after any DNAT.
    `protocol` is "tcp", "udp", "sctp" or a number; ports are 0 if it has none. `key` is the kernel's id of the entry.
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
