"""Assess a synchronous standby: its state, its problems, and whether its device can grow (pure)."""

from typing import Final

from pyswarm.common.values.units import format_bytes
from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.cluster_state import cluster_of
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.sync_nodes import pair_refusal
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.volumes import ManagedVolume

IN_SYNC: Final = "in sync"
CATCHING_UP: Final = "catching up"
ONE_COPY: Final = "one copy only"
_PAIR_REMEDY: Final = (
    "Have three managers (`pyswarm node promote`), or the volume and its standby on workers (`pyswarm volume move`). "
    "Both nodes need drbd-utils."
)


def sync_state(snapshot: Snapshot, volume: ManagedVolume, pools: PoolReports) -> str:
    """Return "" for a volume that is not in a device."""
    cluster = cluster_of(volume)
    if cluster.device is None:
        return ""
    if is_lost(snapshot.node(cluster.standby_node_id)):
        return ONE_COPY
    if cluster.device.is_in_sync:
        return IN_SYNC
    report = pools.device(volume, cluster.standby_node_id)
    return CATCHING_UP if report.is_connected and not report.error else ONE_COPY


def sync_problem(snapshot: Snapshot, volume: ManagedVolume, pools: PoolReports) -> tuple[str, str, str] | None:
    """Return the message, remedy and cause if a standby whose node is up does not protect the volume."""
    node_id, state = cluster_of(volume).standby_node_id, sync_state(snapshot, volume, pools)
    subject, report = f"its standby on node {name_of_node(snapshot, node_id)}", pools.device(volume, node_id)
    entries = filter(None, (pools.entry(volume, id) for id in (node_id, volume.node_id)))
    cause = report.error or next((entry.standby_error for entry in entries if entry.standby_error), "")
    if state == CATCHING_UP:
        message = f"{subject} is {CATCHING_UP}, with {format_bytes(report.behind_bytes)} left to copy"
        return message, "Keep the volume's node running: until then it has the only complete copy.", cause
    remedy = "Check that both nodes have disk space for limit-bytes, and reach each other on UDP port 7947."
    if state == ONE_COPY:
        return f"it has {ONE_COPY}, because {subject} has failed or is not connected", remedy, cause
    if refusal := pair_refusal(snapshot, volume):
        return f"it may not survive the loss of a node, because {refusal}", _PAIR_REMEDY, ""
    return ("one of its nodes reports an error", remedy, cause) if cause else None


def node_without_room(snapshot: Snapshot, volume: ManagedVolume, pools: PoolReports) -> str:
    """Return the id of a node that keeps the device from growing, or "". Until it grows, the limit can be lowered."""
    cluster = cluster_of(volume)
    growth_bytes = cluster.ordered_limit_bytes - cluster.device.size_bytes if cluster.device else 0
    for node_id in (volume.node_id, cluster.standby_node_id):
        pool = pools.by_node.get(node_id)
        if (pool.available_bytes if pool else 0) < growth_bytes and not is_lost(snapshot.node(node_id)):
            return node_id
    return ""
