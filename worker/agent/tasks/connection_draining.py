"""Keep a replaced task running until its connections have closed: those from the proxy or, for a proxy, from clients.

The managers decide which tasks may do so (`manager/core/orchestrator/updates/connection_draining.py`).
"""

import asyncio
from collections.abc import Callable

from pyswarm.proto.model.routes import CONNECTION_DRAIN_SECONDS
from pyswarm.worker.agent.tasks.container import TaskContainer
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.network_request import network_request_of
from pyswarm.worker.network.port import NetworkPort

_POLL_SECONDS = 1.0


async def drain_connections(
    accepted: AcceptedTask, container: TaskContainer, network: NetworkPort, *, may_wait: Callable[[], bool]
) -> None:
    """Wait for the task's connections to close. The local deadline matters only while the managers are unreachable."""
    request, now = network_request_of(accepted), asyncio.get_running_loop().time
    if request.on_proxy_network is None or container.latest is None:
        return
    pid, address, deadline = container.latest.pid, request.on_proxy_network.address, now() + CONNECTION_DRAIN_SECONDS
    if request.is_proxy:
        # A proxy gets no more route changes, so it must close its keep-alive connections. It exits once the others end.
        await container.signal(accepted.spec.container_spec.stop_signal)
    while may_wait() and container.is_alive and now() < deadline:
        if not request.is_proxy and not await network.has_connection(address, pid):
            return
        await container.wait_for_end(_POLL_SECONDS)
