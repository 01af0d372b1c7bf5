"""Provide the node's `Networks`, with or without a cluster, to one caller at a time.

In a cluster the agent starts and runs it. Otherwise it is created when a container needs it, and maintained by `run`.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from pyswarm.proto.codec.node_settings.record import NodeSettings
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.paths import NodePaths

if TYPE_CHECKING:
    from pyswarm.worker.network.networks import Networks

READY_SECONDS = 60.0
"""How long a container waits for the agent to start the network, or to have left the cluster."""


class Standing:
    def __init__(self, paths: NodePaths, settings: NodeSettings, *, is_in_cluster: bool) -> None:
        self._paths = paths
        self._settings = settings
        self._is_in_cluster = is_in_cluster
        self.now: Networks | None = None
        self._changing = asyncio.Lock()
        self._is_usable = asyncio.Event()
        """Shared by successive networks, because the one that a caller waits for may be replaced."""
        self._waiting = 0
        self._keeping: asyncio.Task[None] | None = None
        self._to_keep: asyncio.Queue[Networks] = asyncio.Queue(maxsize=1)

    @property
    def has_remains(self) -> bool:
        """Whether there are files of containers that hold network resources."""
        return any(self._paths.own_networks.glob("*.json"))

    @property
    def is_settled(self) -> bool:
        """Whether `current` knows all containers that hold network resources, or there are none."""
        return self.now is not None or not self.has_remains

    async def run(self) -> None:
        """Maintain the network of a node without a cluster, until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                network = await self._to_keep.get()
                self._keeping = group.create_task(network.keep(), name="keep-own-network")

    @asynccontextmanager
    async def turn(self) -> AsyncIterator["Networks"]:
        """Yield the network once it is started, to one caller at a time. Raises Unavailable."""
        try:
            async with asyncio.timeout(READY_SECONDS):
                network = await self._taken()
        except TimeoutError as error:
            raise Unavailable("the node's network is not ready", remedy="See the worker's log.") from error
        try:
            yield network
        finally:
            network.own_turn.release()

    async def take_up(self, data_path: DataPath) -> "Networks":
        """Return the network of a cluster's node, which its agent starts."""
        async with self._changing:
            await self._close()
            self._is_in_cluster = True
            self.now = self._made(data_path)
            return self.now

    async def give_up(self) -> None:
        """Go on without a cluster, once the agent has ended."""
        async with self._changing:
            is_needed = self.now is not None and bool(self.now.own.present)
            await self._close()
            self._is_in_cluster = False
            if is_needed or self._waiting:
                await self._begin_alone()

    async def close(self) -> None:
        async with self._changing:
            await self._close()

    async def _taken(self) -> "Networks":
        while True:
            async with self._changing:
                if self.now is None and not self._is_in_cluster:
                    await self._begin_alone()
                network = self.now
            if network is None or not network.is_usable.is_set():
                self._waiting += 1
                try:
                    await self._is_usable.wait()
                finally:
                    self._waiting -= 1
                continue
            await network.own_turn.acquire()
            if network is self.now and network.is_usable.is_set():
                return network
            network.own_turn.release()

    def _made(self, data_path: DataPath) -> "Networks":
        from pyswarm.worker.network.networks import Networks  # a node without containers pays nothing

        return Networks(
            self._paths, self._settings, data_path, is_in_cluster=self._is_in_cluster, is_usable=self._is_usable
        )

    async def _begin_alone(self) -> None:
        network = self._made(DataPath())
        try:
            await network.start({})
        except BaseException:
            await network.close()
            raise
        self.now = network
        self._to_keep.put_nowait(network)

    async def _close(self) -> None:
        if (network := self.now) is None:
            return
        async with network.own_turn:
            network.is_usable.clear()
            if not self._to_keep.empty():
                self._to_keep.get_nowait()
            if self._keeping is not None:
                self._keeping.cancel()
                await asyncio.wait({self._keeping})
            self.now = self._keeping = None
            await network.close()
