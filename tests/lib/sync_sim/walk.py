"""A seeded random walk: faults at random times and around the nodes' steps, and then a time without faults."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from lib.sync_sim.cluster import TICK_SECONDS, SyncSimulation
from lib.sync_sim.leader import NODE_IDS
from lib.sync_sim.network import LATENCY_SECONDS

from pyswarm.agent_runtime.pool.devices.drbd_state import Disk
from pyswarm.manager.core.volumes.cluster_state import cluster_of
from pyswarm.manager.features.volumes.cluster.standbys import REPLACE_AFTER_SECONDS
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.states import Availability

FAULT_SECONDS: Final = 40.0
FAULTS: Final = (
    *("reboot", "reboot", "blackout", "restart", "hang", "cut", "isolate", "partition"),
    *("disk error", "disk error", "move"),
    *("election", "no quorum", "move", "drain", "long wait"),
    *("restore", "restore", "failover", "failover"),
)


async def walk(cluster: SyncSimulation) -> None:
    await _Walk(cluster).run()


class _Walk:
    """Each walk uses only some kinds of faults, which makes their rare combinations more likely."""

    def __init__(self, cluster: SyncSimulation) -> None:
        self._cluster, self._random = cluster, cluster.random
        self._faults = self._random.sample(FAULTS, self._random.randint(2, 8))
        self._repairs: list[tuple[float, str, Callable[[], object]]] = []
        self._backups = {cluster.leader.device.id: [cluster.leader.snapshot]}

    async def run(self) -> None:
        cluster = self._cluster
        cluster.on_step, cluster.network.fault_rate = self._on_step, self._random.choice((0.0, 0.03, 0.15))
        for _ in range(round(FAULT_SECONDS / TICK_SECONDS)):
            if self._random.random() < 0.06:
                self._inject()
            await cluster.tick()
            self._repair(cluster.loop.time())
        cluster.on_step, cluster.network.fault_rate = lambda _node_id, _event: LATENCY_SECONDS, 0.0
        self._repair(float("inf"))
        cluster.end_faults()
        for node_id in NODE_IDS:  # a backup may have a drain
            cluster.leader.set_availability(node_id, Availability.ACTIVE)
        await cluster.run_for(5)
        for node_id in NODE_IDS:
            self._reboot_after_disk_error(node_id)
        await cluster.until(self._is_healthy_after_remedy, seconds=400)
        await cluster.recover()

    def _is_healthy_after_remedy(self) -> bool:
        """A user must fail over after a conflict, and if the primary has restarted just as its standby was replaced."""
        leader = self._cluster.leader
        record = self._cluster.machines[leader.volume.node_id].record
        if cluster_of(leader.volume).conflict or (record and record.paired_at != leader.device.paired_at):
            with suppress(SwarmError):
                leader.cancel_failing_operation()
                leader.fail_over()
        return self._cluster.is_healthy()

    def _reboot_after_disk_error(self, node_id: str) -> None:
        """A user must repair a failed disk and restart its node, if no standby takes over, or during a conflict."""
        cluster = self._cluster
        state = cluster.machines[node_id].state
        is_alone = state.is_primary and state.peer_disk is not Disk.UP_TO_DATE
        if state.disk is Disk.DISKLESS and (is_alone or cluster_of(cluster.leader.volume).conflict):
            cluster.lose_power(node_id)
            cluster.start_daemons(node_id)

    def _on_step(self, _node_id: str, _event: str) -> float:
        if self._random.random() < 0.05:
            self._inject()
        return self._random.uniform(0, 4) if self._random.random() < 0.03 else LATENCY_SECONDS

    def _inject(self) -> None:
        cluster, leader = self._cluster, self._cluster.leader
        pair = (leader.volume.node_id, leader.device.standby_node_id or "n3")
        node_id, fault = self._random.choice((*pair, *pair, *NODE_IDS)), self._random.choice(self._faults)
        cluster.note(f"fault: {fault}, {node_id}")
        self._backups.setdefault(leader.device.id, []).append(leader.snapshot)
        if fault in ("cut", "partition"):
            for other in NODE_IDS:
                cluster.model.cut(node_id, other)
                self._later(f"the link {node_id}-{other}", cluster.model.heal, node_id, other)
        match fault:
            case "reboot" | "blackout":
                for id in pair if fault == "blackout" else (node_id,):
                    cluster.lose_power(id)
                    self._later(id, cluster.start_daemons, id)
            case "restart":
                cluster.kill_daemons(node_id)
                self._later(node_id, cluster.start_daemons, node_id)
            case "hang":
                cluster.set_hung(node_id, True)
                self._later(f"the hang of {node_id}", cluster.set_hung, node_id, False)
            case "isolate" | "partition":
                cluster.network.isolated.add(node_id)
                self._later(f"the link {node_id}-leader", cluster.network.isolated.discard, node_id)
            case "disk error":
                cluster.model.fail_disk(node_id)
                self._later(f"the disk of {node_id}", cluster.model.repair_disk, node_id)
            case "election":
                leader.elect()
            case "no quorum":
                cluster.network.has_quorum = False
                self._later("the quorum", self._regain_quorum)
            case "move" if cluster.network.has_quorum:
                with suppress(SwarmError):
                    leader.move(node_id)
            case "drain" if cluster.network.has_quorum:
                leader.set_availability(node_id, Availability.DRAIN)
                self._later(f"the drain of {node_id}", leader.set_availability, node_id, Availability.ACTIVE)
            case "restore":
                # Only backups that know the present device: a `Machine` has no room for a second one.
                leader.restore(self._random.choice(self._backups[leader.device.id]))
            case "failover" if cluster.network.has_quorum:
                with suppress(SwarmError):
                    leader.fail_over()
            case "long wait":
                leader.skipped_seconds += REPLACE_AFTER_SECONDS

    def _regain_quorum(self) -> None:
        self._cluster.network.has_quorum = True
        self._cluster.leader.elect()

    def _later(self, subject: str, repair: Callable[..., object], *arguments: object) -> None:
        due_at = self._cluster.loop.time() + self._random.uniform(0, self._random.choice((0.5, 5, 15)))
        self._repairs.append((due_at, subject, partial(repair, *arguments)))

    def _repair(self, now: float) -> None:
        due = [repair for repair in self._repairs if repair[0] <= now]
        self._repairs = [repair for repair in self._repairs if repair[0] > now]
        for _, subject, repair in due:
            self._cluster.note(f"repaired: {subject}")
            repair()
