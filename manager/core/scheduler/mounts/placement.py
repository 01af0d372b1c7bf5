"""Place the tasks of a revision that has mounts (pure except for the `NodeTable`).

A task waits while its volumes are moved or restored (holds.py) or another task writes them (writers.py). Then it goes
to its volumes (destination.py, data_nodes.py) or else to its host folders (host_placement.py).
"""

from collections.abc import Iterator, Sequence

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.mount_claims import (
    Claim,
    Writer,
    claims_of,
    has_exclusive_mount,
    has_writable_mount,
    slot_values,
)
from pyswarm.manager.core.scheduler.group import PlacementGroup, PlacementResult
from pyswarm.manager.core.scheduler.mounts.data_nodes import place_with_data, place_with_former_volumes
from pyswarm.manager.core.scheduler.mounts.destination import Destination, destination_of, follows_other_services
from pyswarm.manager.core.scheduler.mounts.folder_placement import FolderGroup
from pyswarm.manager.core.scheduler.mounts.holds import VolumeHold, converted_volume_wait, start_holds
from pyswarm.manager.core.scheduler.mounts.host_placement import place_with_folders
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.revisions import spec_of_revision
from pyswarm.manager.core.volumes.host_folders import has_folders
from pyswarm.manager.core.volumes.locations import (
    follows_volumes,
    keeps_data,
    waits_for_data,
)
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Revision, Service, Task
from pyswarm.proto.model.reasons import ReasonCode, StateReason, Why
from pyswarm.proto.model.spec import mounts_of


def scheduling_order(snapshot: Snapshot, revision: Revision, task: Task) -> int:
    """Return when tasks with mounts are placed among those of equal priority: lower numbers first.

    A slot gets its exclusive volume back before another task can take it, and a service that writes a volume is placed
    before the jobs and readers that follow it.
    """
    template, service = revision.task_template, snapshot.service(revision.service_id)
    if task.attempt and has_exclusive_mount(template):
        return -2
    if not follows_volumes(template):
        return 0 if task.node_id else 1
    is_owner = service is not None and not service.spec.mode.is_job and has_writable_mount(template)
    return -1 if is_owner else 0


def place_by_mounts(tasks: Sequence[Task], group: PlacementGroup) -> Iterator[PlacementResult]:
    """Yield each task that goes to its data with that node, and each that must wait with "" and the reason.

    All others may go to any node. The decisions are booked.
    """
    affinity_filter = group.affinity_filter
    is_exclusive = affinity_filter is not None and affinity_filter.exclusive is not None
    is_single_node = affinity_filter is not None and affinity_filter.single_node is not None
    placer = _MountPlacer(group, is_bound_to_node=bool(tasks[0].node_id), is_exclusive=is_exclusive)

    for task in tasks:
        result = placer.place(task)
        if result is None:
            placer.undecided_slots.add(task.slot or task.node_id)
        else:
            yield result

        # Later steps place the undecided tasks, but the filters for these two kinds of mount may refuse every node.
        # `wait` only registers the task, so that it is tried again when a writer ends or a volume moves.
        may_wait_for_mounts = result is not None or is_exclusive or is_single_node
        if may_wait_for_mounts and task.id not in group.table.booked:
            group.table.writers.wait(task, group.revision)


class _MountPlacer:
    """Decides for the tasks of one revision, one after the other."""

    def __init__(self, group: PlacementGroup, *, is_bound_to_node: bool, is_exclusive: bool) -> None:
        revision = group.revision
        service = group.snapshot.service(revision.service_id)
        self.undecided_slots: set[int | str] = set()
        """The slots with a task that may go to any node, and that a later step will book."""
        self._group = group
        self._service = service
        self._is_exclusive = is_exclusive
        self._locations = group.table.writers.locations(group.snapshot)
        self._goes_to_volumes = keeps_data(revision.task_template) and not is_bound_to_node
        self._shared_keys = _storage_shared_by_replicas(service, revision)

        self._folder_group = None if service is None or is_bound_to_node else self._group_by_folders(service)

    def place(self, task: Task) -> PlacementResult | None:
        """Book the task on the node with its data, or return why it waits. Return None if it may go to any node."""
        group = self._group
        holds = start_holds(group.snapshot, group.revision, task.slot, self._locations)
        destination = None
        if self._service is not None and self._goes_to_volumes:
            destination = destination_of(self._locations, self._service, group.revision.task_template, task.slot)

        if hold := _hold_at(holds, task, destination):
            return task, "", hold.wait_reason
        if reason := self._storage_wait(task, destination):
            return task, "", reason

        if destination is not None:
            if result := place_with_data(task, destination, group):
                return result
            if holds:
                return task, "", holds[0].wait_reason  # the task could otherwise land on a held node

        if self._folder_group is not None and (result := place_with_folders(task, self._folder_group, group)):
            return result

        has_only_new_volumes = destination is not None and not destination.volume_nodes
        return place_with_former_volumes(task, group) if has_only_new_volumes else None

    def _storage_wait(self, task: Task, destination: Destination | None) -> Why:
        """Return why the task may not use its storage yet, whichever node it gets; or ""."""
        snapshot = self._group.snapshot
        revision = self._group.revision
        if reason := converted_volume_wait(snapshot, revision, task.slot):
            return reason

        if blocker := self._group.table.writers.blocker(snapshot, task, revision, self._shared_keys):
            holder, claim = blocker
            node = snapshot.node(holder.node_id)
            # Removing a lost node would not start a task whose data is only there, so the wait for the data is named.
            needs_lost_node = is_lost(node) and self._only_node_id(task, destination) == holder.node_id
            if claim.is_exclusive or not needs_lost_node:
                return waits_for_writer(node, holder, claim)

        if self._is_exclusive and (task.slot or task.node_id) in self.undecided_slots:
            # Overlapping runs of a job. The first is not booked yet, so the table cannot know that it writes.
            return "waits for the earlier task of its slot, which has the same exclusive mount"
        return ""

    def _only_node_id(self, task: Task, destination: Destination | None) -> str:
        """Return the node to which the task's data ties it, or "" if it may get another."""
        if destination is not None and destination.volume_nodes:
            must_wait = destination.is_required and waits_for_data(self._service)
            return destination.volume_nodes[0].node_id if must_wait and len(destination.volume_nodes) == 1 else ""

        route = None if self._folder_group is None else self._folder_group.route(task.slot)
        return route.home.node_id if route is not None and route.is_required else ""

    def _group_by_folders(self, service: Service) -> FolderGroup | None:
        """Return None if no host folder concerns the tasks."""
        spec = spec_of_revision(service, self._group.revision)
        if not has_folders(self._group.snapshot, spec):
            return None
        folder_group = FolderGroup(self._locations, spec)
        return folder_group if folder_group.has_folders else None


def _storage_shared_by_replicas(service: Service | None, revision: Revision) -> set[str]:
    """Return the keys of the storage that a service's replicas write concurrently; see `WriterTable.blocker`."""
    if service is not None and follows_other_services(service.spec):
        return set()
    claims = claims_of(mounts_of(revision.task_template), slot_values(revision.service_name))
    return {claim.key for claim in claims}


def _hold_at(holds: Sequence[VolumeHold], task: Task, destination: Destination | None) -> VolumeHold | None:
    """Return a hold on the node to which the task is bound, or on a node that has its data."""
    if not holds:
        return None
    node_ids = {task.node_id} if destination is None else {entry.node_id for entry in destination.volume_nodes}
    return next((hold for hold in holds if not hold.node_ids.isdisjoint(node_ids)), None)


def waits_for_writer(node: Node | None, holder: Writer, claim: Claim) -> StateReason:
    name = holder.node_id if node is None else node_name(node)
    storage = f"exclusive {claim.label}" if claim.is_exclusive else claim.label
    if is_lost(node):
        return ReasonCode.WRITER_DOWN.of(storage=storage, owner=holder.service, node=name)
    activity = "is still stopping" if holder.is_stopping else "has it mounted for writing"
    return ReasonCode.WRITER.of(storage=storage, owner=holder.service, activity=f"on node {name} {activity}")
