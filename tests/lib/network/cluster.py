"""Nodes that each run a complete `Networks` in a namespace of their own, without daemons, managers or containers.

Node N has 10.9.0.N and fd09::N on a switch. The periodic loops run only inside `NetworkCluster.running`, at short
intervals, so a test can break something first and look at the damage.
"""

import asyncio
import socket
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, TypeVar

import pytest
from lib.network.overlay_nodes import PORT, Box, Switch

from pyswarm.common.node_config.parse import DEFAULT_SETTINGS
from pyswarm.manager.core.dispatcher.networks.views import peer_of
from pyswarm.proto.model.network_views import LocalNodeInfo, MeshViewUpdate, NetworkViewUpdate, Peer
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.model.objects import Node, NodeDescription
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.datapath import guard, prober
from pyswarm.worker.network.dns import controller
from pyswarm.worker.network.dns.controller import ServerActivation
from pyswarm.worker.network.model.container_links import NetworkRequest
from pyswarm.worker.network.model.views import NetworkUpdate
from pyswarm.worker.network.networks import Networks
from pyswarm.worker.network.node import host_network
from pyswarm.worker.network.overlay import overlay, router

T = TypeVar("T")

TIMEOUT_SECONDS = 30.0
_INTERVAL_SECONDS = 0.05
_INTERVALS = (
    (host_network, "RESYNC_SECONDS"),
    (overlay, "REPAIR_SECONDS"),
    (overlay, "DETAILS_SECONDS"),
    (router, "COMPARE_SECONDS"),
    (guard, "RESYNC_SECONDS"),
    (prober, "TICK_SECONDS"),
    (controller, "REPAIR_SECONDS"),
)


class ClusterNode:
    def __init__(self, cluster: "NetworkCluster", number: int, host: Box, data_path: DataPath) -> None:
        self._number, self.host, self.data_path = number, host, data_path
        self.paths = NodePaths(cluster.directory / f"n{number}")
        self.overlay = Box(self.paths.overlay_namespace, cluster.stack)
        self._stack = cluster.stack
        self._loop = self.host.run(asyncio.new_event_loop)
        thread = self._stack.enter_context(ThreadPoolExecutor(1))
        thread.submit(self.host.run, self._loop.run_forever)
        self._stack.callback(self._stop_loop, thread)
        self.networks = self.call(self._start())
        self._stack.callback(lambda: self.call(self.networks.close()))
        self._stack.callback(lambda: self.call(self.networks.remove_everything()))

    @property
    def peer(self) -> Peer:
        number, path = self._number, self.data_path
        return (
            peer_of(Node("", number=number, created_at=1.0, description=NodeDescription(f"n{number}", data_path=path)))
            or Peer()
        )

    def call(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the node's event loop."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(TIMEOUT_SECONDS)

    def join(self, request: NetworkRequest) -> Box:
        """Return the namespace of a new task."""
        return Box(Path(self.call(self.networks.join(request)).namespace), self._stack)

    async def take(self, update: NetworkUpdate) -> None:
        self.networks.take(update)
        await self.networks.wait_until_applied()

    @contextmanager
    def running(self) -> Iterator[None]:
        async def start() -> asyncio.Task[None]:
            return asyncio.create_task(self.networks.run())

        async def stop(task: asyncio.Task[None]) -> None:
            if task.done():
                task.result()
            task.cancel()
            await asyncio.wait([task])
            # This passes through the parts' threads, and so waits for the repairs that were already running.
            await self.networks.leave("none")

        task = self.call(start())
        try:
            yield
        finally:
            self.call(stop(task))

    async def _start(self) -> Networks:
        networks = Networks(self.paths, DEFAULT_SETTINGS, self.data_path)
        await networks.start({})
        return networks

    def _stop_loop(self, thread: ThreadPoolExecutor) -> None:
        self.call(self._loop.shutdown_default_executor())
        self._loop.call_soon_threadsafe(self._loop.stop)
        thread.submit(self._loop.close).result()


class NetworkCluster:
    """`outside` is a machine on the same switch that is not a node."""

    def __init__(self, directory: Path, size: int, *, has_short_intervals: bool = True) -> None:
        self.directory = directory
        with ExitStack() as self.stack:
            patch = self.stack.enter_context(pytest.MonkeyPatch.context())
            for method in ("ensure_started", "withdraw"):
                patch.setattr(ServerActivation, method, lambda _: asyncio.sleep(0))  # no pyswarmd starts a DNS server
            for module, name in _INTERVALS if has_short_intervals else ():
                patch.setattr(module, name, _INTERVAL_SECONDS)
            self.switch = Switch(self.namespace("switch").path)
            self.outside = self.host(200)
            self.nodes = [ClusterNode(self, n, self.host(n), DataPath(f"10.9.0.{n}", 1500)) for n in range(1, size + 1)]
            self._cleanup = self.stack.pop_all()

    @property
    def peers(self) -> tuple[Peer, ...]:
        return tuple(node.peer for node in self.nodes)

    def host(self, number: int) -> Box:
        host = self.namespace(f"host{number}")
        self.switch.join(host.path, "uplink", number, {f"10.9.0.{number}": 24, f"fd09::{number}": 64})
        return host

    def announce(self, network: NetworkViewUpdate, mesh: MeshViewUpdate, *, only: int = 0, **role: Any) -> None:
        """Send every node, or `only` one, a network and the mesh, as the managers would. They must be running."""
        for node in [self.nodes[only - 1]] if only else self.nodes:
            place = LocalNodeInfo(node.peer.number, PORT, is_entry=True, **role)
            node.call(node.take(NetworkUpdate(place=place, networks=(network,), mesh=(mesh,))))

    @contextmanager
    def running(self) -> Iterator[None]:
        with ExitStack() as stack:
            for node in self.nodes:
                stack.enter_context(node.running())
            yield

    def close(self) -> None:
        with self._cleanup:
            self.stack.close()

    def namespace(self, name: str) -> Box:
        box = Box(self.directory / name, self.stack)
        self.stack.callback(namespaces.remove, box.path)
        box.run(lambda: None)
        box.ip("link", "set", "lo", "up")
        return box


def wait_until(condition: Callable[[], object]) -> bool:
    """Return whether the condition became true before the timeout."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(_INTERVAL_SECONDS / 2)
    return True


def listen_on_all_addresses(box: Box, port: int) -> socket.socket:
    listener = box.open("::")
    listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    listener.bind(("::", port))
    listener.listen(4096)
    return listener
