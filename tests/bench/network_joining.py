"""Benchmark the extra cost of attaching a container to a network, beyond its link to the gateway.

The node is a network namespace, and its containers are namespaces without a process. Measures the CPU time of the
worker's part, including the kernel's work for it. `network.py` includes this measurement.
"""

import asyncio
import statistics
import tempfile
import time
from pathlib import Path
from unittest.mock import patch

from lib.network.machine import Machine

from pyswarm.common.node_config.parse import DEFAULT_SETTINGS
from pyswarm.proto.model.network_views import LocalNodeInfo, NetworkSettings, NetworkViewUpdate
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.dns import controller
from pyswarm.worker.network.model.container_links import NetworkAddress, NetworkRequest
from pyswarm.worker.network.model.views import NetworkUpdate
from pyswarm.worker.network.networks import Networks

CONTAINERS = 50
"""Of each kind, in turn."""

NETWORK = NetworkSettings("bench", "10.0.0.0/20", "10.0.0.1")


def joining_ms() -> tuple[float, float]:
    """Return the medians for a container on a network, and for one on none."""
    # There is no pyswarmd here to start the DNS server, which happens only once.
    supervisor = patch.object(controller, "notify_supervisor", return_value={"ok": True})
    with tempfile.TemporaryDirectory() as directory, supervisor:
        machine = Machine(Path(directory) / "machine")
        try:
            pairs = machine.run(lambda: asyncio.run(_seconds(NodePaths(Path(directory) / "node"))))
        finally:
            namespaces.remove(machine.path)
    on_network, plain = map(statistics.median, zip(*pairs, strict=True))
    return 1000 * on_network, 1000 * plain


async def _seconds(paths: NodePaths) -> list[tuple[float, float]]:
    networks = Networks(paths, DEFAULT_SETTINGS, DataPath())

    async def join(request: NetworkRequest) -> float:
        began = time.process_time()
        await networks.join(request)
        return time.process_time() - began

    try:
        await networks.start({})
        async with asyncio.TaskGroup() as group:
            keeping = group.create_task(networks.run())
            networks.take(NetworkUpdate(place=LocalNodeInfo(1, 4789), networks=(NetworkViewUpdate("bench", NETWORK),)))
            places = (NetworkAddress("bench", "bench", f"10.0.0.{2 + n}") for n in range(CONTAINERS))
            pairs = [
                (await join(NetworkRequest(f"on{n}", (on,))), await join(NetworkRequest(f"off{n}")))
                for n, on in enumerate(places)
            ]
            keeping.cancel()
    finally:
        await networks.remove_everything()
        await networks.close()
    return pairs
