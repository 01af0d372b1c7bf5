"""The async interface to the overlay namespace: follow the views, and attach and detach containers.

The namespace is created with the first network or encrypted path, and stays until `remove_everything`, because the DNS
server has sockets in it. All kernel work is serialized on one thread, except the search for stale conntrack entries.
A node's local networks are bridges, and are not routed here: they need the namespace only for the DNS server.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import TypeVar

from msgspec.structs import replace

from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.model.networks import DataPath, NetworkTrouble
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.kernel.conntrack import Conntrack
from pyswarm.worker.network.datapath.wireguard import WireGuard
from pyswarm.worker.network.model.peer_paths import PathStates
from pyswarm.worker.network.model.views import Changes, Views
from pyswarm.worker.network.overlay.layout import with_ipv6
from pyswarm.worker.network.overlay.remote_path import EncryptionDevice
from pyswarm.worker.network.overlay.router import Router
from pyswarm.worker.network.overlay.stale_flows import (
    delete_flows,
    delete_unanswered,
    removed_backends,
    reset_connections,
)
from pyswarm.worker.network.overlay.veths import OverlayVeth
from pyswarm.worker.network.repair.periodic_repair import RepairFailures, repair_periodically

T = TypeVar("T")

REPAIR_SECONDS = 2.0
"""How often to check whether other programs have changed the namespace."""

DETAILS_SECONDS = 4.0
"""How often to check each container's end of its veth pair, and the tunnel settings."""

FLUSH_INTERVAL_SECONDS = 0.2
"""Minimum interval between two scans of the conntrack table, however many endpoints are removed."""


class Overlay:
    """Create it in the host's network namespace. `encryption` defaults to WireGuard."""

    def __init__(self, paths: NodePaths, data_path: DataPath, encryption: EncryptionDevice | None = None) -> None:
        self.failures = RepairFailures()
        self._path = paths.overlay_namespace
        self._data_path = data_path
        self._encryption = encryption or WireGuard(paths)
        self._host_namespace = namespaces.NamespaceHandle()
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="overlay", initializer=self._host_namespace.enter)
        self._flush_thread = ThreadPoolExecutor(1, thread_name_prefix="overlay-flush")
        self._removed: set[str] = set()
        self._lost: set[str] = set()
        self._has_removed_backends = asyncio.Event()
        self._is_in_use = asyncio.Event()
        """Until the node has a network or the namespace, the overlay starts no thread and no timer."""
        if namespaces.is_pinned(self._path):
            self._is_in_use.set()
        # Only changed by the overlay's thread:
        self._views = Views()
        self._is_needed = False
        self._router: Router | None = None

    async def converge(self, views: Views) -> None:
        """Do a full resync with `views`, without interrupting traffic."""
        if self._is_needed_for(views):
            await self._run(lambda: self._converge(views))

    async def follow(self, views: Views, changes: Changes) -> None:
        """Apply `changes`. `run` deletes the conntrack entries of endpoints that are gone."""
        if not self._is_needed_for(views):
            return
        await self._run(lambda: self._follow(views, changes))
        removed, lost = removed_backends(changes.networks)
        if removed:
            self._removed |= removed
            self._lost |= lost
            self._has_removed_backends.set()

    async def attach(
        self,
        container_id: str,
        namespace: Path,
        *,
        network_id: str,
        address: str,
        link: str,
        hardware_address: str = "",
    ) -> None:
        """Give the container in `namespace` a link of that name to a network; packets pass once this returns.

        Idempotent. Raises NotFound for a network that is not in the views, InvalidArgument for an address outside it,
        and AlreadyExists if the container has another link of that name.
        """
        veth = OverlayVeth(container_id, network_id, address, link, str(namespace), hardware_address)
        await self._run(lambda: self._attach(veth))

    async def detach(self, container_id: str, *, network_id: str = "") -> None:
        """Remove a container's link to a network, or all of its links. Does nothing if there is none.

        When all are removed, they stop passing packets and their addresses are free at once, but deletion is deferred.
        """
        await self._with_router(lambda router: router.detach(container_id, network_id))

    async def attached_networks(self) -> Mapping[str, Collection[str]]:
        """Return the ids of the networks that each container has a link to, also from before a restart."""
        return await self._with_router(Router.attached_networks) or {}

    def problems(self) -> tuple[NetworkTrouble, ...]:
        return router.problems() if (router := self._router) is not None else ()

    async def run(self) -> None:
        """Repair changes by other programs, and delete the conntrack entries of removed endpoints, until cancelled."""
        await self._is_in_use.wait()
        async with asyncio.TaskGroup() as group:
            repair_loop = repair_periodically(
                self.repair, interval_seconds=REPAIR_SECONDS, part="the overlay", failures=self.failures
            )
            group.create_task(repair_loop, name="repair-overlay")
            details_loop = repair_periodically(
                self.repair_details,
                interval_seconds=DETAILS_SECONDS,
                part="the overlay's links",
                failures=self.failures,
            )
            group.create_task(details_loop, name="repair-overlay-details")
            flush_loop = repair_periodically(
                self._flush_next, interval_seconds=FLUSH_INTERVAL_SECONDS, part="the overlay's conntrack entries"
            )
            group.create_task(flush_loop, name="delete-stale-flows")

    async def repair(self) -> None:
        """Restore what other programs have removed or changed."""
        await self._with_router(lambda router: router.repair(self._views))

    async def repair_details(self) -> None:
        """Restore the containers' ends of links and the settings of tunnels now."""
        await self._with_router(lambda router: router.repair_details(self._views))

    async def remove_everything(self) -> None:
        """Remove the namespace with everything in it, including containers' links."""
        await self._run(self._remove)

    async def close(self) -> None:
        """Close the kernel sockets; the configuration stays."""
        await self._run(self._close_router)
        await self._run(self._encryption.close)
        await self._run(self._flush_thread.shutdown)
        self._thread.shutdown()
        self._host_namespace.close()

    def _is_needed_for(self, views: Views) -> bool:
        if self._needs_namespace(views):
            self._is_in_use.set()
        return self._is_in_use.is_set()

    def _needs_namespace(self, views: Views) -> bool:
        return bool(views.networks or (views.peers and PathStates(views, self._data_path).uses_wireguard))

    async def _flush_next(self) -> None:
        await self._has_removed_backends.wait()
        self._has_removed_backends.clear()
        removed, lost, self._removed, self._lost = self._removed, self._lost, set(), set()
        await asyncio.get_running_loop().run_in_executor(self._flush_thread, self._flush, removed, lost)

    def _flush(self, removed: set[str], lost: set[str]) -> None:
        def flush() -> None:
            with closing(Conntrack()) as conntrack:
                delete_flows(conntrack, removed.__contains__)
                delete_unanswered(conntrack, removed)
                reset_connections(conntrack, lost)

        namespaces.within(self._path, flush)

    async def _with_router(self, work: Callable[[Router], T]) -> T | None:
        """Return the result of `work`, if the namespace exists."""
        if not self._is_in_use.is_set():
            return None
        return await self._run(lambda: work(router) if (router := self._open_router()) is not None else None)

    async def _run(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    # -- in the overlay's thread

    def _open_router(self) -> Router | None:
        if self._router is None and (self._is_needed or namespaces.is_pinned(self._path)):
            self._router = Router(self._path, self._data_path, self._encryption)
        return self._router

    def _set_views(self, views: Views) -> Views:
        networks = views.networks
        for id in filter(is_standalone_id, views.networks):
            networks = networks.delete(id)
        self._views, self._is_needed = replace(views, networks=networks), self._needs_namespace(views)
        return self._views

    def _converge(self, views: Views) -> None:
        views = self._set_views(views)
        if (router := self._open_router()) is None:
            return
        router.converge(views)
        existing = {
            ip
            for view in views.networks.values()
            for address in view.endpoints
            for ip in with_ipv6(address, view.settings)
        }
        with closing(router.netns.namespace.run(Conntrack)) as conntrack:
            delete_flows(conntrack, lambda address: address not in existing)

    def _follow(self, views: Views, changes: Changes) -> None:
        views = self._set_views(views)
        if (router := self._open_router()) is not None:
            routed = tuple(change for change in changes.networks if not is_standalone_id(change.id))
            router.follow(views, replace(changes, networks=routed))

    def _attach(self, veth: OverlayVeth) -> None:
        view, router = self._views.networks.get(veth.network_id), self._open_router()
        if view is None or router is None:
            raise NotFound(f"this node has not received network {veth.network_id} from the managers")
        network = view.settings
        if not _is_assignable(veth.address, subnet=network.subnet, gateway=network.gateway):
            raise InvalidArgument(
                f"invalid container address {veth.address!r} for network {network.name}",
                remedy=f"Use an address in {network.subnet} other than the gateway's.",
            )
        router.attach(veth, network)

    def _remove(self) -> None:
        self._set_views(Views())
        if (router := self._open_router()) is not None:
            router.remove()
        self._close_router()
        namespaces.remove(self._path)

    def _close_router(self) -> None:
        if self._router is not None:
            self._router.close()
            self._router = None


def _is_assignable(address: str, *, subnet: str, gateway: str) -> bool:
    try:
        return IPv4Address(address) in IPv4Network(subnet) and address != gateway
    except ValueError:
        return False
