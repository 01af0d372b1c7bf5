"""Load the overlay, DNS and the prober only when the node needs them, because their code takes about 1 MiB.

A component is needed once the views use it, or if a previous worker has left state that it must adopt or remove. It
then stays loaded. `ViewSync` retries and reports a failure to load like any other failure of a follower.
The mesh runs in the host side's thread, and has its own loader (mesh/on_demand.py).
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import TYPE_CHECKING, Generic, Protocol, TypeVar

from pyswarm.common.values.resolv_conf import DnsDefaults
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.model.peer_paths import PeerPath
from pyswarm.worker.network.model.views import Changes, Follower, Views

if TYPE_CHECKING:
    from pyswarm.worker.network.datapath.prober import DataPathProber
    from pyswarm.worker.network.dns.controller import DnsController
    from pyswarm.worker.network.overlay.overlay import Overlay


class Component(Follower, Protocol):
    async def run(self) -> None: ...

    async def remove_everything(self) -> None: ...

    async def close(self) -> None: ...


C = TypeVar("C", bound=Component)


class OnDemand(ABC, Generic[C]):
    """A `Component` that stands in for another. Use it from a thread in the host's network namespace."""

    def __init__(self) -> None:
        self.loaded: C | None = None
        self._is_loaded = asyncio.Event()

    def load(self) -> C:
        """Return the component, which the first call imports and creates."""
        if self.loaded is None:
            self.loaded = self._create()
            self._is_loaded.set()
        return self.loaded

    async def converge(self, views: Views) -> None:
        if self.loaded is not None or self._is_needed(views):
            await self.load().converge(views)

    async def follow(self, views: Views, changes: Changes) -> None:
        await (self.converge(views) if self.loaded is None else self.loaded.follow(views, changes))

    async def run(self) -> None:
        await self._is_loaded.wait()
        await self.load().run()

    async def remove_everything(self) -> None:
        await self.load().remove_everything()

    async def close(self) -> None:
        if self.loaded is not None:
            await self.loaded.close()

    @abstractmethod
    def _is_needed(self, views: Views) -> bool: ...

    @abstractmethod
    def _create(self) -> C: ...


class OnDemandOverlay(OnDemand["Overlay"]):
    def __init__(self, paths: NodePaths, data_path: DataPath) -> None:
        super().__init__()
        self._paths = paths
        self._data_path = data_path

    async def detach(self, container_id: str, *, network_id: str = "") -> None:
        if self._may_have_links():
            await self.load().detach(container_id, network_id=network_id)

    async def attached_networks(self) -> Mapping[str, Collection[str]]:
        return await self.load().attached_networks() if self._may_have_links() else {}

    def _may_have_links(self) -> bool:
        return self.loaded is not None or namespaces.is_pinned(self._paths.overlay_namespace)

    def _is_needed(self, views: Views) -> bool:
        return bool(views.networks) or self._may_have_links()

    def _create(self) -> "Overlay":
        from pyswarm.worker.network.overlay.overlay import Overlay

        return Overlay(self._paths, self._data_path)


class OnDemandDns(OnDemand["DnsController"]):
    def __init__(self, paths: NodePaths, defaults: DnsDefaults) -> None:
        super().__init__()
        self._paths = paths
        self._defaults = defaults

    async def unregister_client(self, container_id: str) -> None:
        if self._may_have_clients():
            await self.load().unregister_client(container_id)

    def _may_have_clients(self) -> bool:
        return self.loaded is not None or self._paths.names_file.exists()

    def _is_needed(self, views: Views) -> bool:
        return bool(views.networks) or self._may_have_clients()

    def _create(self) -> "DnsController":
        from pyswarm.worker.network.dns.controller import DnsController

        return DnsController(self._paths, self._defaults)


class OnDemandProber(OnDemand["DataPathProber"]):
    def __init__(
        self,
        paths: NodePaths,
        data_path: DataPath,
        *,
        on_reached: Callable[[frozenset[int]], Awaitable[None]],
        on_unreachable: Callable[[frozenset[PeerPath]], Awaitable[None]],
    ) -> None:
        super().__init__()
        self._paths = paths
        self._data_path = data_path
        self._on_reached = on_reached
        self._on_unreachable = on_unreachable

    def _is_needed(self, views: Views) -> bool:
        """A tunnel needs another node, and a network or a published port."""
        return bool(views.peers and (views.networks or views.mesh.shares))

    def _create(self) -> "DataPathProber":
        from pyswarm.worker.network.datapath.prober import DataPathProber

        return DataPathProber(
            self._paths, self._data_path, on_reached=self._on_reached, on_unreachable=self._on_unreachable
        )
