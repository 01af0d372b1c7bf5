"""Choose and replace the standby node of each set of volumes, and choose the replica that a failover promotes (pure).

A replaced standby keeps its snapshots until housekeeping.py finds that they are no longer needed.
"""

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from pyswarm.common.rules.node_support.agent_features import CLUSTER_VOLUMES
from pyswarm.common.specs.storage.cluster_volumes import cluster_options
from pyswarm.manager.core.isolation import Isolate, no_isolation
from pyswarm.manager.core.tasks.node_reboots import is_held_for_reboot, rebooting_node_ids
from pyswarm.manager.core.tasks.placement import is_lost, satisfies
from pyswarm.manager.core.volumes.cluster_state import (
    cluster_of,
    current_operation,
    find_cluster_volume,
    is_settled,
    with_cluster,
    with_standby,
)
from pyswarm.manager.core.volumes.cluster_users import ClusterUsers
from pyswarm.manager.features.volumes.cluster.jobs import standby_interval
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.sync_nodes import needs_device, sync_refusal
from pyswarm.manager.features.volumes.cluster_nodes import ClusterNodes
from pyswarm.manager.features.volumes.schedule import RECORDS_PER_PLAN_MAX
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import Availability, NodeState
from pyswarm.proto.model.volumes import ManagedVolume

REPLACE_AFTER_SECONDS: Final = 300.0
"""How long a standby may be down before it is replaced. Long enough that a reboot does not cause a full transfer."""


def plan_standbys(snapshot: Snapshot, pools: PoolReports, *, now: float, isolate: Isolate = no_isolation) -> Plan:
    nodes = ClusterNodes(snapshot)
    chooser = _StandbyChooser(snapshot, nodes, pools, now)
    changes: list[Update] = []
    for volumes in _replicated_sets(snapshot, nodes.users):
        if len(changes) >= RECORDS_PER_PLAN_MAX:
            break
        with isolate("volume", volumes[0].id, step="standby"):
            changes += _standby_updates(snapshot, volumes, chooser, pools, now)
    return Plan(tuple(changes), why="standbys follow the volumes' options and the nodes" if changes else "")


def _standby_updates(
    snapshot: Snapshot, volumes: list[ManagedVolume], chooser: "_StandbyChooser", pools: PoolReports, now: float
) -> list[Update]:
    """Give all volumes of a set the same standby, or none if none of them asks for one."""
    # The destination of a device's move first has to become its standby.
    operations = filter(None, (current_operation(snapshot, vol) for vol in volumes))
    destination_id = next((op.destination_node_id for op in operations if op.awaits_standby), "")
    may_change = destination_id or all(is_settled(snapshot, vol) for vol in volumes)
    if not may_change or any(_depends_on_standby(snapshot, vol, pools) for vol in volumes):
        return []

    if destination_id:
        node_id = destination_id
    elif standby_interval(volumes) or any(map(needs_device, volumes)):
        node_id = chooser.choose(volumes)
    else:
        node_id = ""

    group = min(vol.id for vol in volumes) if node_id else ""
    changed = [with_cluster(with_standby(vol, node_id, now=now), standby_group=group) for vol in volumes]
    return [Update(new) for old, new in zip(volumes, changed, strict=True) if new != old]


def failover_node(snapshot: Snapshot, volumes: Sequence[ManagedVolume], pools: PoolReports, *, now: float) -> str:
    """Return the node that is up and has reported the newest snapshots of the whole set, or ""."""
    volume, cluster = volumes[0], cluster_of(volumes[0])

    def rank(node_id: str) -> tuple[int, float]:
        age_seconds = pools.replica_age_seconds(volume, node_id, now=now)
        return -pools.replica_epoch(volume, node_id), math.inf if age_seconds is None else age_seconds

    node_ids = [id for id in (cluster.standby_node_id, *cluster.replica_node_ids) if not is_lost(snapshot.node(id))]
    if cluster.device is not None:
        node_ids = _device_candidates(snapshot, volumes, pools, node_ids)
    complete_ids = [id for id in node_ids if all(pools.replica_epoch(vol, id) for vol in volumes)]
    return min(complete_ids, key=rank, default="")


def _device_candidates(
    snapshot: Snapshot, volumes: Sequence[ManagedVolume], pools: PoolReports, replica_ids: Sequence[str]
) -> list[str]:
    """Return the nodes that have consistent devices of the whole set. `replica_ids` are the replicas that are up."""
    volume, cluster = volumes[0], cluster_of(volumes[0])
    assert cluster.device is not None, "the caller has checked"
    standby_id = cluster.standby_node_id
    report = pools.device(volume, standby_id)
    has_reported_no_data = standby_id in pools.by_node and (not report.id or report.error)
    may_have_every_write = cluster.device.is_in_sync and standby_id in replica_ids and not has_reported_no_data

    node_ids = list(replica_ids)
    # A primary that has restarted waits for its standby, and can be told to continue without it.
    if not may_have_every_write and not is_lost(snapshot.node(volume.node_id)):
        node_ids.append(volume.node_id)

    consistent_ids = [id for id in node_ids if all(pools.device(vol, id).is_consistent for vol in volumes)]
    # Both nodes of a pair have the same epoch, and restored managers may be wrong about which is the primary.
    # So a node that reports an active copy comes first.
    return sorted(consistent_ids, key=lambda id: not pools.by_node[id].volumes[volume.id].active_copy_id)


def cluster_set(snapshot: Snapshot, volume: ManagedVolume, users: ClusterUsers | None = None) -> list[ManagedVolume]:
    """Return `volume`, followed by the other volumes of its set that are on the same node."""
    others = (find_cluster_volume(snapshot, name) for name in (users or ClusterUsers(snapshot)).set_of(volume.name))
    return [volume, *(vol for vol in others if vol and vol.id != volume.id and vol.node_id == volume.node_id)]


def is_spread(snapshot: Snapshot, volume: ManagedVolume, node_id: str) -> bool:
    """Whether the node differs from the primary in the `standby-spread` label. False if either lacks the label."""
    label = cluster_options(cluster_of(volume).options).standby_spread.removeprefix("node.labels.")
    nodes = filter(None, map(snapshot.node, (volume.node_id, node_id)))
    return not label or len({node.spec.labels[label] for node in nodes if label in node.spec.labels}) == 2


def _depends_on_standby(snapshot: Snapshot, volume: ManagedVolume, pools: PoolReports) -> bool:
    """Whether a synchronous standby may have writes that the primary lacks, whose disk may have failed."""
    device = cluster_of(volume).device
    if device is None or (node := snapshot.node(device.standby_node_id)) is None:
        return False
    has_good_disk = pools.device(volume, volume.node_id).is_up_to_date
    return device.is_unconfirmed or not has_good_disk or (device.is_in_sync and is_lost(node))


def _replicated_sets(snapshot: Snapshot, users: ClusterUsers) -> Iterator[list[ManagedVolume]]:
    covered_ids: set[str] = set()
    for volume in snapshot.all(ManagedVolume):
        cluster = volume.cluster
        if cluster is None or volume.id in covered_ids:
            continue
        if cluster.standby_node_id or cluster.device or "standby" in cluster.options:
            volumes = cluster_set(snapshot, volume, users)
            covered_ids.update(vol.id for vol in volumes)
            yield volumes


class _StandbyChooser:
    """Counts its own choices, so that one plan does not give all standbys to the same node."""

    def __init__(self, snapshot: Snapshot, nodes: ClusterNodes, pools: PoolReports, now: float) -> None:
        self._snapshot, self._nodes, self._pools, self._now = snapshot, nodes, pools, now
        self._available_bytes = pools.available_bytes()
        self._added: Counter[str] = Counter()

    def choose(self, volumes: Sequence[ManagedVolume]) -> str:
        """Return the id of the set's standby node. An unsuitable standby stays until there is a replacement."""
        snapshot = self._snapshot
        standbys = (snapshot.node(cluster_of(vol).standby_node_id) for vol in volumes)
        current = next((node for node in standbys if node is not None and node.id != volumes[0].node_id), None)
        if current is not None and self._can_keep_standby(volumes, current):
            return current.id

        if node_id := self._choose_new(volumes):
            return node_id
        return "" if current is None else current.id

    def _choose_new(self, volumes: Sequence[ManagedVolume]) -> str:
        """Return the best node that is suitable and has room, or "". A node with a replica needs no further room."""
        snapshot = self._snapshot
        size_bytes = sum(map(self._size_bytes, volumes))
        replica_ids = cluster_of(volumes[0]).replica_node_ids
        if cluster_of(volumes[0]).device is not None:  # it needs its whole size beside a retained copy
            replica_ids = tuple(id for id in replica_ids if self._pools.device(volumes[0], id).id)

        def rank(node: Node) -> tuple[bool, bool, int, str]:
            load = len(snapshot.ids_by(ManagedVolume, "node", node.id)) + self._added[node.id]
            return node.id not in replica_ids, bool(node.status.conditions), load, node.id

        # A silent primary may be lost. An empty standby would then pass for newer data than the volume's backups.
        primary = snapshot.node(volumes[0].node_id)
        can_send_data = primary is not None and primary.status.state is NodeState.READY
        candidates = [node for node in snapshot.nodes() if can_send_data or node.id in replica_ids]

        for node in sorted(candidates, key=rank):
            has_room = node.id in replica_ids or self._available_bytes.get(node.id, size_bytes) >= size_bytes
            if has_room and self._is_suitable(volumes, node) and not self._nodes.refusal(volumes, node):
                self._added[node.id] += len(volumes)
                if node.id in self._available_bytes:
                    self._available_bytes[node.id] -= size_bytes
                return node.id
        return ""

    def _can_keep_standby(self, volumes: Sequence[ManagedVolume], node: Node) -> bool:
        is_held = is_held_for_reboot(self._snapshot, node) and node.status.state is NodeState.READY
        if is_held or node.id in rebooting_node_ids(self._snapshot):
            return True
        if node.status.state is not NodeState.READY:
            return self._now < max(node.status.changed_at, self._pools.since) + REPLACE_AFTER_SECONDS
        if node.spec.availability is Availability.DRAIN and cluster_of(volumes[0]).device is not None:
            # Its replacement would leave one copy until everything has been transferred.
            return 0 <= self._now - node.availability_since < REPLACE_AFTER_SECONDS
        return self._is_suitable(volumes, node)

    def _is_suitable(self, volumes: Sequence[ManagedVolume], node: Node) -> bool:
        """Check only permanent conditions. A standby is not replaced because its node is busy or paused for a while."""
        placements = (user.template.placement for user in self._nodes.active_users(volumes))
        pool = self._pools.by_node.get(node.id)
        return (
            node.id != volumes[0].node_id
            and CLUSTER_VOLUMES in node.description.features
            and (pool is None or not pool.error)
            and not any(self._pools.device(vol, node.id).error for vol in volumes)
            and not (any(map(needs_device, volumes)) and sync_refusal(self._snapshot, node))
            and all(is_spread(self._snapshot, vol, node.id) for vol in volumes)
            and node.spec.availability is not Availability.DRAIN
            and all(satisfies(node, placement.constraints) for placement in placements)
        )

    def _size_bytes(self, volume: ManagedVolume) -> int:
        if (device := cluster_of(volume).device) is not None:
            return device.size_bytes
        entry = self._pools.entry(volume, volume.node_id)
        used_bytes = 0 if entry is None else entry.used_bytes + entry.snapshot_bytes
        return max(used_bytes, cluster_options(cluster_of(volume).options).required_bytes)
