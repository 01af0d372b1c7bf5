"""Delete the conntrack entries of flows to this node's tasks that no longer lead anywhere.

Only the first packet is load-balanced, so a UDP client that keeps sending would never reach another task. Methods block
briefly, as the kernel walks its whole table for each query. Flows to other nodes are in mesh/forwarded_flows.py.
"""

import socket
from collections.abc import Callable, Collection, Iterable
from functools import cache
from ipaddress import IPv4Network

from pyswarm.worker.network.conntrack import Conntrack
from pyswarm.worker.network.conversation import Conversation
from pyswarm.worker.network.machine import listeners
from pyswarm.worker.network.machine.plan import IPV4, Family
from pyswarm.worker.network.machine.ports import Opened, OpenPorts, Port, Target, is_astray

ANY = 0
"""As a port's number: all of its family and protocol."""

_QUESTIONS_MAX = 4
"""For more ports than this, a single query covers all."""


class Tracked:
    """In the namespace of the thread that makes it."""

    def __init__(self) -> None:
        self._conntrack = Conntrack()

    def mend_conversations(self, ports: Iterable[Port], own: OpenPorts, subnets: Collection[IPv4Network]) -> None:
        """Have UDP flows to `ports` load-balanced again, unless their task is still there."""
        is_own = cache(listeners.is_own)
        self.forget(
            [port for port in ports if port.protocol == "udp"],
            lambda port, conversation: is_astray(conversation, own.targets(port), subnets, is_own),
        )

    def forget_connections_to(self, gone: Opened) -> None:
        """Have the next packet of a connection to a task that is gone reach one that resets it."""
        self.forget(
            [port for port, _ in gone if port.protocol != "udp"],
            lambda port, each: each.was_dealt and (port, Target(each.partner_address, each.partner_port)) in gone,
        )

    def forget(
        self, ports: Iterable[Port], is_to_go: Callable[[Port, Conversation], bool], *, but_connected: bool = False
    ) -> None:
        """Delete the entries for `ports` that `should_delete` selects."""
        for port, conversation in self.with_ports(ports, but_connected=but_connected):
            if is_to_go(port, conversation):
                self._conntrack.forget(conversation)

    def with_ports(self, ports: Iterable[Port], *, but_connected: bool = False) -> list[tuple[Port, Conversation]]:
        """Return what was begun with a packet to one of `ports`, at any address.

        `but_connected`: without the connections that were answered, of which a busy port has very many.
        """
        asked: dict[tuple[Family, str], set[int]] = {}
        for port in ports:
            asked.setdefault((port.family, port.protocol), set()).add(port.number)
        return [
            (Port(family, protocol, conversation.port), conversation)
            for (family, protocol), numbers in sorted(asked.items())
            for number in ([ANY] if ANY in numbers or len(numbers) > _QUESTIONS_MAX else sorted(numbers))
            for conversation in self._conntrack.conversations(
                number,
                protocol=protocol,
                family=socket.AF_INET if family == IPV4 else socket.AF_INET6,
                only_unanswered=but_connected and protocol != "udp",
            )
            if ANY in numbers or conversation.port in numbers
        ]

    def close(self) -> None:
        self._conntrack.close()
