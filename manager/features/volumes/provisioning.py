"""Give new cluster volumes a node once a task waits for them, and start their creation or conversion (pure).

Their records come from `volume create` or from a service's write (cluster/service_writes.py).
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

from pyswarm.common.rules.node_support.agent_features import CLUSTER_VOLUMES
from pyswarm.manager.core.isolation import Isolate, no_isolation
from pyswarm.manager.core.volumes.cluster_state import cluster_of, current_operation, is_new, with_cluster
from pyswarm.manager.core.volumes.cluster_users import (
    ClusterUsers,
    VolumeUser,
    failed_operations,
    is_created,
    named_mounts,
)
from pyswarm.manager.core.volumes.inventories import unreported_nodes
from pyswarm.manager.core.volumes.locations import locations_of_volume, services_needing
from pyswarm.manager.core.volumes.relocation import forget_location
from pyswarm.manager.features.volumes.cluster.builders import start_create, with_options
from pyswarm.manager.features.volumes.cluster.pools import GRACE_SECONDS, PoolReports
from pyswarm.manager.features.volumes.cluster.service_writes import withdraw_conversion
from pyswarm.manager.features.volumes.cluster_nodes import NO_SIZES, ClusterNodes, retry_at
from pyswarm.manager.store.changes import Change, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.states import NodeState, TaskState
from pyswarm.proto.model.volumes import ManagedVolume, OperationKind, VolumeOperation

SETS_PER_PLAN: Final = 16
"""The maximum number of sets in one plan, since each is compared with all nodes. The next plan takes the rest."""

PREFETCH_POLL_SECONDS: Final = 0.5
FIRST_TASK_SECONDS: Final = 1.0
FIRST_TASK_POLL_SECONDS: Final = 0.05
"""A service's first task is written just after its volumes, and the leader's volume loop does not watch tasks."""

AFTER_RESTORE_SECONDS: Final = 600.0
"""After the managers are restored, how long the creation of volumes waits for nodes that are connecting."""


def plan_provisioning(
    snapshot: Snapshot,
    *,
    now: float,
    new_id: Callable[[], str],
    available_bytes: Mapping[str, int] = NO_SIZES,
    used_bytes: Mapping[str, int] = NO_SIZES,
    pools: PoolReports | None = None,
    isolate: Isolate = no_isolation,
) -> Plan:
    """Plan the creation of new volumes. A dry run passes no `pools`, and leaves the stored holds as they are."""
    # Each correction of the records is a plan of its own, so volumes are created only from records that are current.
    if changes := (*_policy_changes(snapshot, now, isolate), *_remove_converted_locations(snapshot)):
        return Plan(changes, why="cluster volumes were configured or converted")

    new = {volume.name: volume for volume in snapshot.all(ManagedVolume) if is_new(volume)}
    if not new:
        return Plan()

    if pools is not None:
        changes = tuple(creation_delay_changes(snapshot, new.values(), pools, now=now))
        if changes:
            return Plan(changes, why="new cluster volumes begin or cease to wait for the nodes' pool reports")

    nodes = ClusterNodes(snapshot, available_bytes=available_bytes, used_bytes=used_bytes)
    if changes := tuple(_rolled_back_conversions(snapshot, new, nodes.users)):
        return Plan(changes, why="services mount volumes as `local` again, which were to be converted")

    return _CreationPlanner(snapshot, nodes, now, new_id).plan(new, isolate)


class _CreationPlanner:
    def __init__(self, snapshot: Snapshot, nodes: ClusterNodes, now: float, new_id: Callable[[], str]) -> None:
        self._snapshot, self._nodes, self._now, self._new_id = snapshot, nodes, now, new_id
        self._failures_by_id = failed_operations(snapshot, OperationKind.CREATE)

    def plan(self, new: Mapping[str, ManagedVolume], isolate: Isolate) -> Plan:
        """Plan the creation of the `new` volumes, which are given by name. Those of one set are created together."""
        is_recent = any(0 <= self._now - volume.updated_at < FIRST_TASK_SECONDS for volume in new.values())
        plan = Plan(recheck_at=self._now + FIRST_TASK_POLL_SECONDS if is_recent else None)

        unvisited = set(new)
        started = 0
        for name in sorted(new):
            if name not in unvisited or started == SETS_PER_PLAN:
                continue
            with isolate("volume", new[name].id, step="creation"):
                whole_set = self._nodes.records_of_set(name)
                volumes = [new[vol.name] for vol in whole_set if vol.name in unvisited]
                unvisited.difference_update(vol.name for vol in volumes)

                set_plan = self._plan_set(name, volumes, whole_set=whole_set)
                plan += set_plan
                if set_plan.changes:
                    started += 1
        return plan

    def _plan_set(self, name: str, volumes: Sequence[ManagedVolume], *, whole_set: Sequence[ManagedVolume]) -> Plan:
        """Start the creation of `volumes`, or wait. `whole_set` also has the volumes of their set that have data."""
        snapshot, now = self._snapshot, self._now
        users = self._nodes.active_users(volumes)
        is_busy = any(snapshot.ids_by(VolumeOperation, "volume", vol.name) for vol in whole_set)
        if is_busy or any(map(is_held, whole_set)) or not any(map(_is_waiting, users)):
            return Plan()

        # A new volume's node may have `local` data to convert, and a conversion would stop the old task.
        to_convert = [vol for vol in volumes if vol.node_id]
        if to_convert and any(task.is_prefetching for user in users for task in user.tasks):
            return Plan(recheck_at=now + PREFETCH_POLL_SECONDS)

        failures = self._failures_by_id.get(volumes[0].id, [])
        if (due_at := retry_at(failures, now=now)) > now:
            return Plan(recheck_at=due_at)

        node = _node_for(snapshot, self._nodes, whole_set, failures)
        if node is None:
            return Plan()

        self._nodes.reserve(volumes, node)
        converted = [vol.name for vol in to_convert if _must_have_data(snapshot, vol, users)]
        changes = start_create(snapshot, volumes, node, now, self._new_id, converted=converted)
        return Plan(tuple(changes), why=f"cluster volume {name} is created")


def _is_waiting(user: VolumeUser) -> bool:
    """Whether a task waits for its volumes. One that fits on no node is left to the scheduler, which is cheaper."""
    current = (task for task in user.tasks if task.spec_version == user.spec_version)
    pending = (task for task in current if task.state is TaskState.PENDING)
    return any(known_reason(task.status.reason).code != ReasonCode.NO_SUITABLE_NODE for task in pending)


def _node_for(
    snapshot: Snapshot, nodes: ClusterNodes, whole_set: Sequence[ManagedVolume], failures: Sequence[VolumeOperation]
) -> Node | None:
    """Choose the node for new volumes. If their set has data on a node, use that one, even if it is drained."""
    node_ids = {volume.node_id for volume in whole_set if volume.node_id}
    if not node_ids:
        return nodes.choose(whole_set, failures=failures)
    node = snapshot.node(min(node_ids))
    if node is None or len(node_ids) > 1 or nodes.storage_refusal(list(filter(is_new, whole_set)), node):
        return None
    return node


def _must_have_data(snapshot: Snapshot, volume: ManagedVolume, users: Sequence[VolumeUser]) -> bool:
    """Whether a missing `local` volume is an error. A removed service's volume may have been deleted on purpose."""
    service_ids = {user.service.id for user in users}
    uses = (use for location in locations_of_volume(snapshot, volume.name) for use in location.slots)
    return bool(volume.backups) or any(use.has_run and use.service_id in service_ids for use in uses)


def _policy_changes(snapshot: Snapshot, now: float, isolate: Isolate) -> Iterator[Change]:
    """Apply changed options to backup policies and sizes. Writing a service cannot do this, as it has no clock."""
    for volume in snapshot.all(ManagedVolume):
        if volume.cluster is None or volume.cluster.is_removing:
            continue
        with isolate("volume", volume.id, step="options"):
            if (configured := with_options(volume, volume.cluster.options, now)) != volume:
                yield Update(configured)


def _rolled_back_conversions(
    snapshot: Snapshot, new: Mapping[str, ManagedVolume], users: ClusterUsers
) -> Iterator[Change]:
    """Cancel conversions that an automatic rollback left pending, because such a volume gets no backups."""
    changes: dict[str, Change] = {}
    for name, volume in new.items():
        if (change := withdraw_conversion(snapshot, volume, users)) is not None:
            changes[name] = change
    if not changes:
        return

    for service in snapshot.services():
        for name, _ in named_mounts(snapshot, service):
            if name in changes:
                yield changes.pop(name)


def _remove_converted_locations(snapshot: Snapshot) -> Iterator[Change]:
    """Forget where converted volumes had their directories, which are outdated now."""
    for volume in filter(is_created, snapshot.all(ManagedVolume)):
        if current_operation(snapshot, volume) is not None:
            continue  # the conversion may still be reverted
        for location in locations_of_volume(snapshot, volume.name):
            is_mounted = location.tasks or any(services_needing(snapshot, location))
            if not is_mounted and (changes := forget_location(snapshot, volume.name, location.node_id)):
                yield from changes
                return  # the next plan takes the next volume


def is_held(volume: ManagedVolume) -> bool:
    cluster = cluster_of(volume)
    return bool(cluster.awaited_node_id or cluster.awaits_reports or cluster.conflict)


def creation_delay_changes(
    snapshot: Snapshot, new_volumes: Iterable[ManagedVolume], pools: PoolReports, *, now: float
) -> Iterator[Change]:
    """Delay the creation of a volume while a node may have an earlier volume of that name that the store lacks.

    These holds are stored, so that they survive a change of leader and the scheduler can show them.
    cluster/reconcile.py records the volumes that nodes report.
    """
    restored_at = 0.0 if snapshot.cluster is None else snapshot.cluster.restored_at
    is_just_restored = restored_at > 0 and abs(now - restored_at) < AFTER_RESTORE_SECONDS
    may_get_reports = restored_at > 0 and any(_may_report_soon(node, pools, now) for node in snapshot.nodes())
    has_unreported_pool = any(CLUSTER_VOLUMES in node.description.features for node in unreported_nodes(snapshot))
    for volume in new_volumes:
        # A node that returns late reports its pool after its inventory.
        has_waited = cluster_of(volume).awaits_reports
        awaits_reports = has_unreported_pool or (may_get_reports and (is_just_restored or has_waited))
        node_id = _awaited_node(snapshot, volume, pools)
        changed = with_cluster(volume, awaited_node_id=node_id, awaits_reports=awaits_reports)
        if changed != volume and current_operation(snapshot, volume) is None:
            yield Update(changed)


def _may_report_soon(node: Node, pools: PoolReports, now: float) -> bool:
    """Whether a node's first report may still come. Nodes without a pool send none, so the wait is limited."""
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
