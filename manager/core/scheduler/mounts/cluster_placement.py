"""Place tasks with cluster volumes on their volumes' node, or say why they wait (mutates only the `NodeTable`).

The scheduler never chooses that node: manager/features/volumes/provisioning.py and automatic_moves.py do.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import NamedTuple

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.mount_claims import cluster_claim
from pyswarm.common.specs.storage.cluster_volumes import cluster_mounts, cluster_options
from pyswarm.common.values.units import format_bytes
from pyswarm.manager.core.scheduler.affinity import RevisionAffinityFilter
from pyswarm.manager.core.scheduler.filters import READY, explain, refusal
from pyswarm.manager.core.scheduler.group import PlacementGroup, PlacementResult
from pyswarm.manager.core.scheduler.mounts.data_nodes import unready_state
from pyswarm.manager.core.scheduler.mounts.destination import VolumeNode, destination_of
from pyswarm.manager.core.scheduler.mounts.holds import converted_volume_wait, hold_of, start_holds
from pyswarm.manager.core.scheduler.mounts.placement import waits_for_writer
from pyswarm.manager.core.scheduler.mounts.single_node import ELSEWHERE
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.tasks.names import node_reference
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.cluster_state import cluster_of, find_cluster_volume, is_healthy
from pyswarm.manager.core.volumes.cluster_users import failed_operations, is_created
from pyswarm.manager.core.volumes.inventories import inventory_remedies, unreported_nodes
from pyswarm.manager.core.volumes.locations import VolumeLocations, keeps_data
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Task
from pyswarm.proto.model.reasons import ReasonCode, Why
from pyswarm.proto.model.volumes import ManagedVolume, OperationKind, VolumeOperation


class VolumeWait(NamedTuple):
    """`reason` becomes the task's status. `pyswarm why` adds `remedy`, or the recovery steps for `unusable`."""

    reason: Why
    remedy: str = ""
    unusable: ManagedVolume | None = None
    apart: tuple[str, str] | None = None
    """If the task's volumes are split: one that is on another node, and the name of the node with the others."""


def place_on_cluster_volumes(tasks: Sequence[Task], group: PlacementGroup) -> Iterator[PlacementResult]:
    """Yield each task with its node, or with "" and the reason why it waits. The decisions are booked."""
    placement = ClusterPlacement(group.snapshot, group.revision, group.table, group.affinity_filter)
    for task in tasks:
        outcome = placement.node_or_wait(task)
        if isinstance(outcome, VolumeWait):
            group.table.writers.wait(task, group.revision)
            yield task, "", outcome.reason
        else:
            yield group.book(task, group.table.infos[outcome])


def local_data_nodes(locations: VolumeLocations, revision: Revision, slot: int) -> tuple[VolumeNode, ...]:
    """Return the nodes to which a slot's `local` volumes tie it; none if it has no such data."""
    snapshot, template = locations.snapshot, revision.task_template
    service = snapshot.service(revision.service_id)
    if service is None or not keeps_data(template):
        return ()
    destination = destination_of(locations, service, template, slot)
    if destination.split:
        return tuple(node._replace(node_id="") for node in destination.volume_nodes)  # no single node has them all
    return destination.volume_nodes if destination.is_required else ()


class ClusterPlacement:
    """Decides for the tasks of one revision, and books nothing."""

    def __init__(
        self, snapshot: Snapshot, revision: Revision, table: NodeTable, affinity_filter: RevisionAffinityFilter | None
    ) -> None:
        self._snapshot = snapshot
        self._revision = revision
        self._table = table
        self._affinity_filter = affinity_filter

    def node_or_wait(self, task: Task) -> str | VolumeWait:
        volumes: list[ManagedVolume] = []
        for name in cluster_mounts(self._revision.task_template, self._revision.service_name, task.slot):
            volume = find_cluster_volume(self._snapshot, name)
            if volume is None:
                return VolumeWait(
                    f"waits for cluster volume {name}, which does not exist",
                    f"Create an empty one with `pyswarm volume create -d cluster {name}`, or remove the mount.",
                )
            volumes.append(volume)

        # A volume that exists comes first: its node decides where the new ones can be created.
        volumes.sort(key=lambda volume: not volume.node_id)
        return self._first_wait(task, volumes) or volumes[0].node_id

    def _first_wait(self, task: Task, volumes: Sequence[ManagedVolume]) -> VolumeWait | None:
        """Return the first reason to wait: a volume's state, another writer, the node, or a volume's creation."""
        for volume in volumes:
            if wait := _state_wait(self._snapshot, volume):
                return wait

        first = volumes[0]
        if first.node_id:
            if wait := self._writer_wait(task, volumes):
                return wait
            if wait := self._node_wait(task, volumes) or self._split_wait(task, volumes):
                # An operation that is under way may remove the obstacle, so the user need not.
                return _operation_wait(self._snapshot, first, only_blocking=False) or wait

        for volume in volumes:
            if not is_created(volume):
                return self._creation_wait(volume)
        return None

    def _writer_wait(self, task: Task, volumes: Sequence[ManagedVolume]) -> VolumeWait | None:
        writers = self._table.writers
        for volume in volumes:
            for holder in writers.competing_writers(cluster_claim(volume.name), volume.node_id):
                other = self._snapshot.task(holder.id)
                is_stopping = other is not None and not other.is_live
                activity = "is still stopping" if is_stopping else "uses it"
                return VolumeWait(
                    ReasonCode.WRITER.of(
                        storage=f"cluster volume {volume.name}", owner=holder.service, activity=activity
                    ),
                    "" if is_stopping else "One task at a time uses a cluster volume. Stop the other one.",
                )

        blocker = writers.blocker(self._snapshot, task, self._revision, ())
        if blocker is None:
            return None
        holder, claim = blocker
        return VolumeWait(waits_for_writer(self._snapshot.node(holder.node_id), holder, claim))

    def _node_wait(self, task: Task, volumes: Sequence[ManagedVolume]) -> VolumeWait | None:
        volume = volumes[0]
        info = self._table.infos.get(volume.node_id)
        if info is None:
            return VolumeWait(ReasonCode.DATA_NODE.of(node=volume.node_name, data=f"cluster volume {volume.name}"))
        rejection = refusal(info, self._revision, self._affinity_filter, is_bound_to_node=True)
        if not rejection:
            return None
        if rejection == ELSEWHERE and (split := self._split_wait(task, volumes)):
            return split  # names the other volume, which may be lost
        state = unready_state(info.node) if rejection == READY[0] else f"does not take it ({rejection})"
        remedy = f"Move the volume, or see why a node cannot take it: `pyswarm volume move {volume.name} --to NODE`."
        return VolumeWait(
            ReasonCode.DATA_NODE.of(node=node_name(info.node), data=f"cluster volume {volume.name} and {state}"),
            remedy if is_created(volume) else "The volume can move only after it has been converted on that node.",
        )

    def _split_wait(self, task: Task, volumes: Sequence[ManagedVolume]) -> VolumeWait | None:
        """Return why the task's other volumes, cluster or local, are not usable on the node of the first."""
        snapshot = self._snapshot
        first = volumes[0]
        if converted := converted_volume_wait(snapshot, self._revision, task.slot):
            return VolumeWait(converted)
        for hold in start_holds(snapshot, self._revision, task.slot):
            if first.node_id in hold.node_ids:
                return VolumeWait(hold.wait_reason)

        elsewhere = self._volumes_elsewhere(task, volumes)
        if not elsewhere:
            return None
        name, node = elsewhere[0]
        reason = f"no node has all of its volumes ({first.name} on {first.node_name}, {name} on {node})"
        return VolumeWait(reason, apart=(name, node_reference(snapshot, first.node_id)))

    def _volumes_elsewhere(self, task: Task, volumes: Sequence[ManagedVolume]) -> list[tuple[str, str]]:
        """Return the task's volumes that are apart from the first: the name of each, and that of its node."""
        first = volumes[0]
        elsewhere = [(volume.name, volume.node_name) for volume in volumes if volume.node_id not in ("", first.node_id)]

        local_nodes = local_data_nodes(self._table.writers.locations(self._snapshot), self._revision, task.slot)
        if all(node.node_id != first.node_id for node in local_nodes):
            # If the local volumes are split among themselves, some may be on the first one's node. Those come last.
            ordered = sorted(local_nodes, key=lambda node: node.name == first.node_name)
            elsewhere += [(node.volumes[0], node.name) for node in ordered]
        return elsewhere

    def _creation_wait(self, volume: ManagedVolume) -> VolumeWait:
        prefix = f"waits for cluster volume {volume.name}"
        cluster = cluster_of(volume)
        failures = self._failed_creations.get(volume.id)

        node = self._snapshot.node(cluster.awaited_node_id)
        if node is not None and (is_lost(node) or not failures):
            return VolumeWait(
                f"{prefix}: node {node_name(node)} may have an earlier volume of that name",
                "The node's next reports decide that. If it is down, bring it back, or give its data up with "
                f"`pyswarm node rm {node_reference(self._snapshot, node.id)}`.",
            )
        if cluster.awaits_reports:
            remedy = " ".join(inventory_remedies(self._snapshot, unreported_nodes(self._snapshot)))
            return VolumeWait(
                ReasonCode.VOLUME_REPORTS.of(volume=volume.name),
                remedy or "It is created when every node has reported its pool, or has been connected for 15 s.",
            )
        if failures:
            remedy = f"{failures[-1].remedy} It is retried automatically.".lstrip()
            return VolumeWait(f"{prefix}, which could not be created: {failures[-1].error}", remedy)
        if not volume.node_id and self._why_no_node:
            return VolumeWait(self._why_no_node)
        remedy = "If this lasts, no node has room for it and can run all services that mount it."
        if required_bytes := cluster_options(cluster_of(volume).options).required_bytes:
            return VolumeWait(f"{prefix}, which needs a node with {format_bytes(required_bytes)} free", remedy)
        return VolumeWait(ReasonCode.VOLUME_OPERATION.of(volume=volume.name, activity="has yet to be created"), remedy)

    @cached_property
    def _failed_creations(self) -> Mapping[str, Sequence[VolumeOperation]]:
        return failed_operations(self._snapshot, OperationKind.CREATE)

    @cached_property
    def _why_no_node(self) -> Why:
        reasons: Counter[str] = Counter()
        for info in self._table.infos.values():
            if not (rejection := refusal(info, self._revision, self._affinity_filter, is_bound_to_node=True)):
                return ""
            reasons[rejection] += 1
        return explain(reasons)


def _state_wait(snapshot: Snapshot, volume: ManagedVolume) -> VolumeWait | None:
    """Return why no task at all may start with the volume."""
    name = volume.name
    cluster = cluster_of(volume)
    node = snapshot.node(volume.node_id)
    prefix = f"waits for cluster volume {name}"

    if wait := _operation_wait(snapshot, volume, only_blocking=is_healthy(snapshot, volume)):
        return wait
    if cluster.is_removing:
        return VolumeWait(f"{prefix}, which is being removed", "Remove the mount, or create the volume again.")
    if cluster.conflict:
        return VolumeWait(
            f"{prefix}, whose copies are in conflict: {cluster.conflict}",
            f"List them with `pyswarm volume history {name}`, and choose one: `pyswarm volume restore {name} ID`. "
            "`pyswarm volume ls --cluster` shows any other choices.",
        )
    if (availability := cluster_options(cluster.options).availability) != "active":
        return VolumeWait(
            f"{prefix}, whose availability is {availability}",
            f"Run `pyswarm volume update --availability active {name}`.",
        )
    if volume.node_id and is_lost(node):
        state = "was removed from the cluster" if node is None else "is down"
        reason = ReasonCode.DATA_NODE.of(node=volume.node_name, data=f"cluster volume {name} and {state}")
        return VolumeWait(reason, unusable=volume)
    if cluster.is_missing or cluster.pool_error:
        fault = "data is missing" if cluster.is_missing else "pool has failed"
        return VolumeWait(f"{prefix}, whose {fault} on node {volume.node_name}", unusable=volume)
    if volume.sealed_by:
        return VolumeWait(
            f"{prefix}, which node {volume.node_name} has yet to make writable after a failed operation",
            f"That is retried automatically. `pyswarm volume inspect {name}` shows any error.",
        )
    return None


def _operation_wait(snapshot: Snapshot, volume: ManagedVolume, *, only_blocking: bool) -> VolumeWait | None:
    """Return the wait for a volume operation, if any.

    With `only_blocking`, only operations that hold back tasks count. Otherwise so does an operation that is still
    preparing the copy that the task will use.
    """
    for operation in snapshot.found_by(VolumeOperation, "volume", volume.name):
        is_replacing = operation.kind in (OperationKind.MOVE, OperationKind.RESTORE, OperationKind.FAILOVER)
        if operation.holds_tasks or (is_replacing and not only_blocking):
            return VolumeWait(
                hold_of(snapshot, operation, volume.name).wait_reason,
                f"It starts when that has ended. Follow it with `pyswarm volume history {volume.name}`.",
            )
    return None
