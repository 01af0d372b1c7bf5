"""Hold the creation of a volume while a node may have an earlier one of that name, which the store lacks (pure).

Holds are stored, so that they outlast the leader and the scheduler can show them. reconcile.py records what is found.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from pyswarm.common.rules.agent_features import CLUSTER_VOLUMES
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.volumes.cluster.pools import GRACE_SECONDS, PoolReports
from pyswarm.manager.volumes.cluster.state import cluster_of, current_operation, with_cluster
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.model.volumes import ManagedVolume

AFTER_RESTORE_SECONDS: Final = 600.0
"""For how long after a restore of the managers creations wait for nodes that are connecting."""


def is_held(volume: ManagedVolume) -> bool:
    cluster = cluster_of(volume)
    return bool(cluster.awaited_node_id or cluster.awaits_reports or cluster.conflict)


def hold_changes(
    snapshot: Snapshot, new_volumes: Iterable[ManagedVolume], pools: PoolReports, *, now: float
) -> Iterator[Change]:
    restored_at = 0.0 if snapshot.cluster is None else snapshot.cluster.restored_at
    is_just_restored = restored_at > 0 and abs(now - restored_at) < AFTER_RESTORE_SECONDS
    awaits_reports = is_just_restored and any(_may_report_soon(node, pools, now) for node in snapshot.nodes())
    for volume in new_volumes:
        node_id = _awaited_node(snapshot, volume, pools)
        changed = with_cluster(volume, awaited_node_id=node_id, awaits_reports=awaits_reports)
        if changed != volume and current_operation(snapshot, volume) is None:
            yield Update(changed)


def _may_report_soon(node: Node, pools: PoolReports, now: float) -> bool:
    """A node without a pool sends no report, so a connected one gets a fixed time."""
    if node.id in pools.by_node:
        return False
    if node.status.state is NodeState.READY and CLUSTER_VOLUMES in node.description.features:
        return now < max(node.status.changed_at, pools.since) + GRACE_SECONDS
    return node.status.state is NodeState.UNKNOWN


def _awaited_node(snapshot: Snapshot, volume: ManagedVolume, pools: PoolReports) -> str:
    if earlier := pools.earlier_volumes(snapshot, volume):
        return min(earlier)
    node_id = cluster_of(volume).awaited_node_id
    pool = pools.by_node.get(node_id)
    has_reported_since = pool is not None and pool.version >= volume.version
    return "" if has_reported_since or snapshot.node(node_id) is None else node_id
