"""Serve the published ports of services at ::1, for clients that take `localhost` to mean that address.

The kernel cannot route from ::1, so the worker relays to 127.0.0.1, where the rules of the tasks and the mesh apply.
The relay listens on free ports, to which a rule sends the clients. If it bound the published port, a host process could
not bind that at `::`, although the mesh leaves a port to the host's processes.
"""

import asyncio
from collections.abc import Iterable
from typing import Final

from pyswarm.common.values.ports import LOOPBACK, PROTOCOLS
from pyswarm.proto.model.spec import without_privacy
from pyswarm.worker.network.host.ports import Target
from pyswarm.worker.network.node.host_network import NodeNetwork
from pyswarm.worker.network.standalone.access_rules import LOOPBACK6, ProxiedPort
from pyswarm.worker.network.standalone.port_proxy import PortProxy

PORTS_MAX: Final = 256
"""Each port needs a socket and a task, and ranges are large."""
_PAUSE_SECONDS: Final = 0.1
_OWNER: Final = "services"


async def relay_service_ports(host: NodeNetwork, proxy: PortProxy) -> None:
    """Follow the ports that the node serves, until cancelled."""
    applied: list[ProxiedPort] = []
    redirects: dict[tuple[str, int], int] = {}
    while True:
        await host.has_changed.wait()
        host.has_changed.clear()
        served = {(without_privacy(protocol), number) for protocol, number in host.served_ports()}
        in_use = await host.listening_at_loopback6({protocol for protocol, _ in served}.intersection(PROTOCOLS))
        own = {(protocol, number) for (protocol, _), number in redirects.items()}
        if (ports := relayed_ports(served - (in_use - own))) != applied:
            await proxy.put(_OWNER, applied := ports)
            redirects = {(port.protocol, port.target.port): number for port, number in proxy.bound_ports(_OWNER)}
        await host.redirect_loopback6(redirects)
        await asyncio.sleep(_PAUSE_SECONDS)  # one pass for a burst of changes


def relayed_ports(served: Iterable[tuple[str, int]]) -> list[ProxiedPort]:
    """`served` are bound protocols and numbers. A port on a loopback address stays on that address."""
    ports = sorted({port for port in served if port[0] in PROTOCOLS})[:PORTS_MAX]
    return [ProxiedPort(kind, LOOPBACK6, 0, Target(LOOPBACK, number), is_requested=False) for kind, number in ports]
