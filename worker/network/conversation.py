"""What the kernel remembers of packets between two ends, as a value (pure). conntrack.py reads and forgets it."""

from msgspec import Struct


class Conversation(Struct, frozen=True):
    """All packets of a conversation go the way of the first.

    The first went from `source` to `address` and `port`; the partner is whom it was dealt to, which is the same unless
    a rule said otherwise. `protocol` is "tcp", "udp", "sctp" or a number; ports are 0 where it has none. `key` is the
    kernel's name for the conversation.
    """

    address: str
    port: int
    partner_address: str
    partner_port: int
    key: bytes = b""
    protocol: str = "udp"
    source: str = ""
    source_port: int = 0
    is_answered: bool = False
    mark: int = 0

    @property
    def was_dealt(self) -> bool:
        return (self.address, self.port) != (self.partner_address, self.partner_port)
