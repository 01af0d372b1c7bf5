"""Bring nodes back after an outage of all managers, when live nodes cannot yet be distinguished from lost ones.

The nodes are stored as UNKNOWN, so that a later leader gives them the same grace period. Each also gets a UDP probe:
the manager's machine may have come back with another network card, and the nodes' kernels would keep sending to the old
MAC address for most of a minute. To deliver the probe, this kernel sends an ARP request, which carries its own address.
"""

import asyncio
import socket
from collections.abc import Callable, Collection
from ipaddress import ip_address

from pyswarm.common.log import get_logger
from pyswarm.manager.core.leader.runner import retry_transient
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import NodeState

log = get_logger(__name__)

PROBE_INTERVAL_SECONDS = 2.0

PROBES_PER_YIELD = 50
"""Nodes probed before yielding to the event loop."""

DISCARD_PORT = 9
"""The discard service (RFC 863). Nothing needs to listen there: only sending the datagram matters."""


async def mark_unknown(
    node_ids: Collection[str], *, store: Store, writer: Writer, as_unknown: Callable[[Node], Node]
) -> None:
    """Replace each of the given nodes that is READY with the record that `as_unknown` returns for it."""

    async def write() -> None:
        while ready := _in_state(NodeState.READY, node_ids, store):
            await writer.write_batch([Update(as_unknown(node)) for node in ready])

    await retry_transient(write, "dispatcher")


async def probe_until_connected(node_ids: Collection[str], *, store: Store) -> None:
    """Probe each of the nodes until it has opened a session or is marked DOWN."""
    while unknown_nodes := _in_state(NodeState.UNKNOWN, node_ids, store):
        for number, node in enumerate(unknown_nodes):
            if number % PROBES_PER_YIELD == 0:
                await asyncio.sleep(0)
            send_probe(node.status.addr)
        await asyncio.sleep(PROBE_INTERVAL_SECONDS)


def _in_state(state: NodeState, node_ids: Collection[str], store: Store) -> list[Node]:
    nodes = map(store.view.node, node_ids)
    return [node for node in nodes if node is not None and node.status.state is state]


def send_probe(address: str) -> None:
    """Send an empty datagram. Errors are ignored, because the node is probed again."""
    try:
        family = socket.AF_INET6 if ip_address(address).version == 6 else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            sender.sendto(b"", (address, DISCARD_PORT))
    except (ValueError, OSError) as error:
        log.debug("node is not reachable yet", address=address, reason=str(error))
