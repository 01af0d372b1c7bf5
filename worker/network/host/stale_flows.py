"""Delete stale conntrack entries, whose flows point to a task that no longer runs on this node.

Only the first packet is load-balanced, so a UDP client that keeps sending would never reach another task. Methods block
briefly, as the kernel walks its whole table for each query. Flows to other nodes are in mesh/forwarded_flows.py.
"""

import socket
from collections.abc import Callable, Collection, Iterable
from functools import cache
from ipaddress import IPv4Network

from pyswarm.worker.kernel.conntrack import Conntrack
from pyswarm.worker.kernel.conntrack_entry import ConntrackEntry
from pyswarm.worker.network.host import listeners
from pyswarm.worker.network.host.plan import IPV4, Family
from pyswarm.worker.network.host.ports import OpenPorts, Port, PortTargets, Target, is_stale

ANY = 0
"""A wildcard port number: matches all ports of its family and protocol."""

_QUERIES_MAX = 4
"""For more ports than this, a single query covers all."""


class TrackedFlows:
    """Acts in the namespace of the thread that creates it."""

    def __init__(self) -> None:
        self._conntrack = Conntrack()

    def flush_stale_udp(self, ports: Iterable[Port], open_ports: OpenPorts, subnets: Collection[IPv4Network]) -> None:
        """Delete UDP flows to `ports` whose task is gone, so that they are load-balanced again."""
        is_local = cache(listeners.is_local_address)
        self.delete_flows(
            [port for port in ports if port.unbound.protocol == "udp"],
            lambda port, entry: is_stale(entry, open_ports.targets_at(port, entry.address), subnets, is_local),
        )

    def delete_connections_to(self, removed: PortTargets) -> None:
        """Delete the connections to a removed task, so that their next packet is answered with a reset."""
        removed = frozenset((port.unbound, target) for port, target in removed)
        self.delete_flows(
            [port for port, _ in removed if port.protocol != "udp"],
            lambda port, flow: flow.is_dnat and (port, Target(flow.backend_address, flow.backend_port)) in removed,
        )

    def delete_flows(
        self,
        ports: Iterable[Port],
        should_delete: Callable[[Port, ConntrackEntry], bool],
        *,
        skip_established: bool = False,
    ) -> None:
        for port, entry in self.with_ports(ports, skip_established=skip_established):
            if should_delete(port, entry):
                self._conntrack.delete(entry)

    def with_ports(self, ports: Iterable[Port], *, skip_established: bool = False) -> list[tuple[Port, ConntrackEntry]]:
        """Return the flows whose first packet went to one of `ports`, at any address, each with its unbound port.

        `skip_established`: omit the answered connections, of which a busy port has very many.
        """
        queries: dict[tuple[Family, str], set[int]] = {}
        for port in ports:
            queries.setdefault((port.family, port.unbound.protocol), set()).add(port.number)
        return [
            (Port(family, protocol, entry.port), entry)
            for (family, protocol), numbers in sorted(queries.items())
            for number in ([ANY] if ANY in numbers or len(numbers) > _QUERIES_MAX else sorted(numbers))
            for entry in self._conntrack.entries(
                number,
                protocol=protocol,
                family=socket.AF_INET if family == IPV4 else socket.AF_INET6,
                only_unanswered=skip_established and protocol != "udp",
            )
            if ANY in numbers or entry.port in numbers
        ]

    def marked(self, mark: int) -> list[ConntrackEntry]:
        """Return the DNATed flows whose connection mark has these bits."""
        return [entry for entry in self._conntrack.marked(mark, mark) if entry.is_dnat]

    def delete_marked(self, mark: int) -> None:
        for entry in self.marked(mark):
            self._conntrack.delete(entry)

    def close(self) -> None:
        self._conntrack.close()
