"""Sync everything in the overlay namespace with the views, in an order that interrupts no traffic.

Methods block, and are called by one thread, which is in the host's namespace.
"""

import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import FailedPrecondition, SwarmError, Unavailable
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.proto.model.networks import DataPath, NetworkTrouble
from pyswarm.worker.kernel import namespaces, rtnetlink
from pyswarm.worker.kernel.rtnetlink import KERNEL_PROTOCOL, NOT_FOUND, Route, RtnetlinkSocket, Watch
from pyswarm.worker.network.model.peer_paths import PathStates
from pyswarm.worker.network.model.views import Changes, Views
from pyswarm.worker.network.overlay.elements import TABLE
from pyswarm.worker.network.overlay.layout import ENCRYPTION_DEVICE
from pyswarm.worker.network.overlay.namespace import OverlayNamespace
from pyswarm.worker.network.overlay.remote_path import EncryptionDevice, remote_paths
from pyswarm.worker.network.overlay.tables import Tables
from pyswarm.worker.network.overlay.veths import OverlayVeth, OverlayVeths
from pyswarm.worker.network.repair.link_state import describe_route
from pyswarm.worker.network.repair.periodic_repair import log_restored

log = get_logger(__name__)

COMPARE_SECONDS = 10.0
"""The delay before a full comparison, which finds changes that other programs made at the same time as ours.

The kernel does not report who changed a link, so such changes cannot be told apart from our own.
"""

_COMPARE_TIME_FRACTION = 0.01
"""With very many routes the comparison runs less often, so that it takes at most this share of the time."""


class Router:
    """Opens the namespace at `path`, which is created if it is missing."""

    def __init__(self, path: Path, data_path: DataPath, encryption: EncryptionDevice) -> None:
        with ExitStack() as stack:
            host = stack.enter_context(RtnetlinkSocket())
            self.netns = stack.enter_context(closing(OverlayNamespace(path)))
            self._tables = stack.enter_context(closing(Tables(self.netns)))
            self._watch = stack.enter_context(closing(self.netns.namespace.run(Watch)))
            self._veths = stack.enter_context(closing(OverlayVeths(self.netns, data_path)))
            self._remote_paths = remote_paths(self.netns, data_path, host, encryption)
            self._resources = stack.pop_all()
        self._data_path = data_path
        self._is_in_sync = False
        self._has_isolation = False
        """Whether rules and settings have been set up. Without them a container could reach every network."""
        self._has_foreign_changes = False
        self._compare_at: float | None = None
        self._compare_after_seconds = COMPARE_SECONDS

    def converge(self, views: Views) -> None:
        """Compare everything with the views and apply the differences. A failing tunnel does not block the rest."""
        self._is_in_sync = False
        with self._own_changes():
            self._tables.converge(views)
            self._converge_links(views)
        self._is_in_sync = True

    def follow(self, views: Views, changes: Changes) -> None:
        deltas = {
            change.id: change.settings for change in changes.networks if change.settings.old != change.settings.new
        }
        removed = [old for old, _ in deltas.values() if old is not None]
        added = {id: new for id, (_, new) in deltas.items() if new is not None}
        is_reconfigured = any(old is not None and new is not None for old, new in deltas.values())
        place = changes.place
        has_moved = place is not None and len({info and (info.number, info.port) for info in place}) > 1
        if not self._is_in_sync or is_reconfigured or has_moved or (added and self._veths.is_any_on(set(added))):
            self.converge(views)
            return
        self._is_in_sync = False
        try:
            with self._own_changes():
                # Routes refer to the gateway address, and a backend needs its route before it gets connections.
                self.netns.follow(removed, added.values())
                for remote_path in self._remote_paths:
                    remote_path.follow(views, changes)
                self._tables.follow(views, changes)
        except (SwarmError, OSError) as error:
            log.warning("failed to update the overlay incrementally: doing a full resync", reason=str(error))
            self.converge(views)
        self._is_in_sync = True

    def repair(self, views: Views) -> None:
        """Restore what other programs have changed; costs a few system calls if nothing has."""
        self.netns.retired.sweep()
        self._tables.release_idle_cache()
        if not self._is_in_sync:
            return  # the caller that got the failure resyncs
        if self._tables.may_be_modified() and self._tables.converge(views):
            log_restored([f"nftables table {TABLE}"], namespace="overlay")
        self.netns.changes.clear()
        self.netns.changes += self.netns.restore_sysctls()
        is_due = self._compare_at is not None and time.monotonic() >= self._compare_at
        if (
            self._watch.sender_ports()
            or self._has_foreign_changes
            or is_due
            or not namespaces.is_pinned(self.netns.path)
        ):
            started = time.thread_time()
            with self._own_changes():
                self._converge_links(views)
            self._compare_at = None
            self._compare_after_seconds = max(COMPARE_SECONDS, (time.thread_time() - started) / _COMPARE_TIME_FRACTION)
        log_restored(self.netns.changes, namespace="overlay")

    def repair_details(self, views: Views) -> None:
        """Restore the containers' ends of links, and the tunnels' settings that have no change notifications."""
        self._veths.restore_container_ends(lambda id: view.settings if (view := views.networks.get(id)) else None)
        if self._is_in_sync and namespaces.is_pinned(self.netns.path):
            self.netns.changes.clear()
            for remote_path in self._remote_paths:
                remote_path.restore_unwatched_settings()
            log_restored(self.netns.changes, namespace="overlay")

    def attach(self, veth: OverlayVeth, network: NetworkSettings) -> None:
        if not self._has_isolation:
            raise Unavailable("this node's network isolation rules are not set up: see the worker's log for the reason")
        with self._own_changes():
            self._veths.attach(veth, network)

    def detach(self, container_id: str, network_id: str) -> None:
        with self._own_changes():
            self._veths.detach(container_id, network_id)

    def attached_networks(self) -> dict[str, frozenset[str]]:
        return self._veths.networks_by_container()

    def problems(self) -> tuple[NetworkTrouble, ...]:
        """Any thread may call this."""
        return tuple(problem for remote_path in self._remote_paths for problem in remote_path.problems)

    def remove(self) -> None:
        for remote_path in self._remote_paths:
            remote_path.remove()
        self.netns.remove()

    def close(self) -> None:
        self._resources.close()

    def _converge_links(self, views: Views) -> None:
        self._has_foreign_changes = True
        networks = {id: view.settings for id, view in views.networks.items()}
        routes = self.netns.converge(networks.values())
        self._has_isolation = True
        self._veths.uses_wireguard = PathStates(views, self._data_path).uses_wireguard
        routes += self._veths.converge(networks)
        failures: list[FailedPrecondition | OSError] = []
        for remote_path in self._remote_paths:
            try:
                remote_path.converge(views)
            except (FailedPrecondition, OSError) as error:
                failures.append(error)
            routes += remote_path.routes()
        self._converge_routes(routes)
        # Do this last: deleting a tunnel deletes its routes, which would reset connections that move to the other one.
        for remote_path in self._remote_paths:
            remote_path.remove_if_unused()
        if failures:
            raise failures[0]
        self._has_foreign_changes = False

    def _converge_routes(self, desired: list[Route]) -> None:
        rtnl = self.netns.rtnl
        device = rtnl.link(ENCRYPTION_DEVICE)
        previous = {
            route
            for route in rtnl.routes()
            if route.protocol != KERNEL_PROTOCOL and (device is None or route.link != device.ifindex or route.gateway)
        }
        added = [route for route in desired if route not in previous]
        replaced = {_destination(route) for route in added}
        rtnl.execute([rtnetlink.put_route(route) for route in added], accept=NOT_FOUND)
        removed = [route for route in previous.difference(desired) if _destination(route) not in replaced]
        rtnl.execute([rtnetlink.del_route(route) for route in removed], accept=NOT_FOUND)
        self.netns.changes += [*map(describe_route, added), *(f"no {describe_route(route)}" for route in removed)]

    @contextmanager
    def _own_changes(self) -> Iterator[None]:
        """Keep our own changes from being mistaken for another program's."""
        self._has_foreign_changes |= bool(self._watch.sender_ports())
        try:
            yield
        finally:
            sender_ports = self._watch.sender_ports()
            self._has_foreign_changes |= bool(sender_ports - {0, self.netns.rtnl.port})
            if sender_ports and self._compare_at is None:
                self._compare_at = time.monotonic() + self._compare_after_seconds


def _destination(route: Route) -> tuple[str, int, int]:
    return route.destination, route.prefix_length, route.metric
