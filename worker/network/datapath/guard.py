"""Maintain the rules of `guard_rules.py`, which admit only peers to the data path port, for overlay and mesh alike.

The guard receives view updates first, so the port is filtered before a tunnel listens on it. Once the last peer is gone
the port accepts nothing, and the next resync removes the table; by then the tunnels are gone.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property

from pyswarm.common.node.probes.id_map import in_user_namespace
from pyswarm.proto.errors import Internal
from pyswarm.proto.model.network_views import Peer
from pyswarm.proto.model.networks import DataPath
from pyswarm.worker.kernel import dumps
from pyswarm.worker.kernel.nft_monitor import MonitoredPacketFilter
from pyswarm.worker.kernel.scripts import removal
from pyswarm.worker.network.datapath import guard_rules
from pyswarm.worker.network.datapath.guard_rules import TABLE, Ports, Sender
from pyswarm.worker.network.model.peer_paths import PathStates
from pyswarm.worker.network.model.views import Changes, Views
from pyswarm.worker.network.repair.periodic_repair import RepairFailures, log_restored, repair_periodically

RESYNC_SECONDS = 2.0
"""How often to check whether other programs have changed the host's rules."""


class Guard:
    """Create it in the host's network namespace."""

    def __init__(self, data_path: DataPath) -> None:
        self.failures = RepairFailures()
        self._data_path = data_path
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="guard")
        self._ports: Ports | None = None
        """The ports that the table should guard; None if there should be no table."""
        self._peers: Counter[Sender] = Counter()
        """Two peers briefly share an address when a machine rejoins, or takes over another's address."""
        self._checked_generation = 0
        """The generation of the host's ruleset that is known to contain the table."""

    async def converge(self, views: Views) -> None:
        await self._run(lambda: self._converge(views))

    async def follow(self, views: Views, changes: Changes) -> None:
        if changes.peers or changes.place or any(net.settings.old != net.settings.new for net in changes.networks):
            await self._run(lambda: self._follow(views, changes))

    async def run(self) -> None:
        """Restore the rules periodically until cancelled: reloading another firewall may remove them."""
        await repair_periodically(
            self.resync,
            interval_seconds=RESYNC_SECONDS,
            part="the rules for the data path port",
            failures=self.failures,
        )

    async def resync(self) -> None:
        """Restore what other programs have changed, and remove the table if there are no peers left."""
        if self._ports is not None:
            await self._run(self._resync)

    async def remove_everything(self) -> None:
        await self.converge(Views())

    async def close(self) -> None:
        """Close the kernel socket; the rules stay."""
        await self._run(self._close_filter)
        self._thread.shutdown()

    # -- in the guard's thread

    @cached_property
    def _filter(self) -> MonitoredPacketFilter:
        return MonitoredPacketFilter()

    def _converge(self, views: Views) -> None:
        self._peers = self._senders(views, views.peers.values())
        self._ports = self._desired_ports(views) if self._peers else None
        self._reconcile()

    def _follow(self, views: Views, changes: Changes) -> None:
        if self._ports is None:
            if views.peers:
                self._converge(views)
            return
        new_senders = self._senders(views, (delta.new for delta in changes.peers))
        old_senders = self._senders(views, (delta.old for delta in changes.peers))
        added = [sender for sender in new_senders if sender not in self._peers]
        self._peers.update(new_senders)
        self._peers.subtract(old_senders)
        removed = [sender for sender in old_senders if self._peers[sender] <= 0]
        for sender in removed:
            del self._peers[sender]
        scripts = [*guard_rules.elements("add", added), *guard_rules.elements("delete", removed)]
        if changes.place or any(net.settings.old != net.settings.new for net in changes.networks):
            old_ports, self._ports = self._ports, self._desired_ports(views)
            scripts += [guard_rules.table(self._ports)] if self._ports != old_ports else []
        try:
            for script in scripts:
                self._filter.run(script)
        except Internal:
            self._reconcile()  # another program has removed the table since the last resync

    def _senders(self, views: Views, peers: Iterable[Peer | None]) -> Counter[Sender]:
        states = PathStates(views, self._data_path)
        return Counter(
            Sender(address, states.of(peer).accepts_plain)
            for peer in peers
            if peer is not None and (address := guard_rules.address_of(peer.address)) is not None
        )

    def _desired_ports(self, views: Views) -> Ports:
        has_encrypted_network = any(view.settings.is_encrypted for view in views.networks.values())
        is_encrypted = has_encrypted_network or PathStates(views, self._data_path).uses_wireguard
        address = guard_rules.address_of(self._data_path.address)
        return Ports(views.place.port, is_encrypted, address, sets_source=not in_user_namespace())

    def _resync(self) -> None:
        if not self._peers:
            self._ports = None
            self._reconcile()
        elif (generation := self._filter.generation()) != self._checked_generation:
            # Rules are compared by their comments, so an inserted rule or a changed policy is not detected.
            was_changed = TABLE in self._filter.take_foreign_changes().tables
            if self._reconcile(rewrites_rules=was_changed):
                log_restored([f"nftables table {TABLE}"])
            self._checked_generation = generation
        if "_filter" in vars(self):
            self._filter.release_idle_cache()

    def _reconcile(self, *, rewrites_rules: bool = False) -> bool:
        """Apply the differences between the kernel's table and the desired one. Return whether there were any."""
        exists = TABLE in dumps.tables()
        if self._ports is None:
            scripts = [removal(TABLE)] if exists else []
        else:
            listing = self._filter.run(f"list table {TABLE}") if exists else ""
            existing = guard_rules.senders_in(listing)
            keeps_rules = not rewrites_rules and guard_rules.has_rules(listing, self._ports)
            scripts = [
                *([] if keeps_rules else [guard_rules.table(self._ports)]),
                *guard_rules.elements("add", (sender for sender in self._peers if sender not in existing)),
                *guard_rules.elements("delete", (sender for sender in existing if sender not in self._peers)),
            ]
        for script in scripts:
            self._filter.run(script)
        return bool(scripts)

    def _close_filter(self) -> None:
        if "_filter" in vars(self):
            self._filter.close()

    async def _run(self, work: Callable[[], None]) -> None:
        await asyncio.get_running_loop().run_in_executor(self._thread, work)
