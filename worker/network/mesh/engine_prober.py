"""Probe the nodes that use Docker Engine, which have no tunnel to answer the probes of ../datapath/.

A probe is an incomplete TCP handshake (SYN, SYN-ACK, reset) with a published port, so neither the node's relay nor a
task sees a connection. A node's ports are probed in turn, and a failing port is retried until it answers or is
withdrawn. The intervals and the hysteresis are the same as for other nodes.
"""

import asyncio
import socket
import struct
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass

from pyswarm.common.log import get_logger
from pyswarm.proto.model.networks import NetworkTrouble
from pyswarm.worker.network.datapath.reachability import Reachability
from pyswarm.worker.network.datapath.rounds import ATTEMPT_SECONDS, ROUND_SECONDS
from pyswarm.worker.network.mesh.engine_ports import EnginePort
from pyswarm.worker.network.model.peer_paths import PeerPath, Tunnel

log = get_logger(__name__)

_NO_LINGER = struct.pack("ii", 1, 0)


@dataclass
class _Node:
    address: str
    ports: list[int]
    prober: asyncio.Task[None] | None = None
    has_answered: bool = False
    is_unreachable: bool = False
    failure: str = ""
    """The last port that did not answer, and why."""


class EngineProber:
    """Runs in the host's network namespace. `on_change` is called after `reached` or `unreachable` has changed."""

    def __init__(self, group: asyncio.TaskGroup, on_change: Callable[[], Awaitable[None]]) -> None:
        self._group = group
        self._on_change = on_change
        self._nodes: dict[int, _Node] = {}

    @property
    def reached(self) -> frozenset[int]:
        return frozenset(number for number, node in self._nodes.items() if node.has_answered)

    @property
    def unreachable(self) -> frozenset[int]:
        return frozenset(number for number, node in self._nodes.items() if node.is_unreachable)

    async def set_ports(self, ports: Iterable[EnginePort]) -> None:
        """Set the ports to probe. The state of a node whose address has changed is reset."""
        desired: dict[int, _Node] = {}
        for port in sorted(ports):
            desired.setdefault(port.node, _Node(port.address, [])).ports.append(port.number)
        removed = [n for n, node in self._nodes.items() if n not in desired or desired[n].address != node.address]
        for number in removed:
            if (prober := self._nodes.pop(number).prober) is not None:
                prober.cancel()
        for number, node in desired.items():
            if self._nodes.setdefault(number, node) is node:
                node.prober = self._group.create_task(self._probe(number, node), name="probe-engine-node")
            self._nodes[number].ports = node.ports
        if removed:
            await self._on_change()

    def problems(self) -> tuple[NetworkTrouble, ...]:
        return tuple(_problem_of(node) for node in self._nodes.values() if node.is_unreachable)

    async def _probe(self, number: int, node: _Node) -> None:
        path, reachability, port = PeerPath(Tunnel.MESH, number), Reachability(), 0
        now = asyncio.get_running_loop().time
        while True:
            port = next((candidate for candidate in node.ports if candidate >= port), node.ports[0])
            reachability.record_probe(path)
            await self._update(node, has_answered=node.has_answered, is_unreachable=bool(reachability.unreachable))
            retry_at = now() + ATTEMPT_SECONDS
            try:
                await handshake(node.address, port, timeout_seconds=ATTEMPT_SECONDS)
            except OSError as error:
                cause = "connection refused" if isinstance(error, ConnectionRefusedError) else "no answer"
                node.failure = f"port {port}/tcp: {cause}"
                await asyncio.sleep(retry_at - now())
                continue
            reachability.record_answer(path)
            await self._update(node, has_answered=True, is_unreachable=bool(reachability.unreachable))
            port += not node.is_unreachable
            await asyncio.sleep(ROUND_SECONDS)

    async def _update(self, node: _Node, *, has_answered: bool, is_unreachable: bool) -> None:
        if (node.has_answered, node.is_unreachable) == (has_answered, is_unreachable):
            return
        if is_unreachable and not node.is_unreachable:
            log.warning("new connections avoid an unreachable node where possible", node=node.address, at=node.failure)
        elif node.is_unreachable and not is_unreachable:
            log.info("a node is reachable again", node=node.address)
        node.has_answered, node.is_unreachable = has_answered, is_unreachable
        await self._on_change()


async def handshake(address: str, port: int, *, timeout_seconds: float) -> None:
    """Return once the port has answered a SYN. Raises OSError.

    Without TCP_QUICKACK, Linux delays the handshake's last ACK, and closing sends a reset in its place.
    """
    with socket.socket() as probe:
        probe.setblocking(False)
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
        probe.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
        async with asyncio.timeout(timeout_seconds):
            await asyncio.get_running_loop().sock_connect(probe, (address, port))


def _problem_of(node: _Node) -> NetworkTrouble:
    return NetworkTrouble(
        f"the routing mesh cannot reach the node at {node.address}, which uses Docker Engine: {node.failure}",
        "Check that its agent runs, and that its firewall lets the other nodes connect to its published ports.",
    )
