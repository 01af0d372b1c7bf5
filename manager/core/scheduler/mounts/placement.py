"""Place the tasks of a revision that has mounts (pure except for the `NodeTable`).

A task waits while its volumes are moved or restored (holds.py) or another task writes them (writers.py). Then it goes
to its volumes (destination.py, data_nodes.py) or else to its host paths (host_placement.py).
"""

from collections.abc import Iterator, Sequence

from pyswarm.common.rules.host_folders import project_stack
from pyswarm.common.rules.mount_claims import (
    Claim,
    Writer,
    claims_of,
    has_exclusive_mount,
    has_writable_mount,
    slot_values,
)
from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.core.scheduler.group import PlacementGroup, PlacementResult
from pyswarm.manager.core.scheduler.mounts.data_nodes import place_with_data, place_with_former_volumes
from pyswarm.manager.core.scheduler.mounts.destination import Destination, destination_of, follows_other_services
from pyswarm.manager.core.scheduler.mounts.folder_placement import FolderGroup
from pyswarm.manager.core.scheduler.mounts.holds import VolumeHold, converted_volume_wait, start_holds
from pyswarm.manager.core.scheduler.mounts.host_placement import place_with_folders, place_with_host_data
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.revisions import spec_of_revision
from pyswarm.manager.core.volumes.host_data import host_data_of
from pyswarm.manager.core.volumes.locations import (
    follows_volumes,
    keeps_data,
)
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Revision, Task
from pyswarm.proto.model.reasons import ReasonCode, StateReason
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
    snapshot, revision, table, affinity_filter = group.snapshot, group.revision, group.table, group.affinity_filter
    template, service = revision.task_template, snapshot.service(revision.service_id)
    locations = table.writers.locations(snapshot)
    has_data = keeps_data(template) and not tasks[0].node_id
    is_exclusive = affinity_filter is not None and affinity_filter.exclusive is not None
    is_single_node = affinity_filter is not None and affinity_filter.single_node is not None
    follows_others = service is not None and follows_other_services(service.spec)
    shared_claims = () if follows_others else claims_of(mounts_of(template), slot_values(revision.service_name))
    shared_keys = {claim.key for claim in shared_claims}
    unplaced_slots: set[int | str] = set()
    folder_group = None
    if service is not None and not tasks[0].node_id and project_stack(service.spec):
        folder_group = FolderGroup(locations, spec_of_revision(service, revision))
    for task in tasks:
        placed: PlacementResult | None = None
        slot = task.slot or task.node_id
        holds = start_holds(snapshot, revision, task.slot, locations)
        destination = destination_of(locations, service, template, task.slot) if service and has_data else None
        if hold := _hold_at(holds, task, destination):
            placed = task, "", hold.wait_reason
        elif converted := converted_volume_wait(snapshot, revision, task.slot):
            placed = task, "", converted
        elif (blocker := table.writers.blocker(snapshot, task, revision, shared_keys)) is not None:
            placed = task, "", waits_for_writer(snapshot.node(blocker[0].node_id), *blocker)
        elif is_exclusive and slot in unplaced_slots:
            # Overlapping runs of a job. The first is not booked yet, so the table cannot know that it writes.
            placed = task, "", "waits for the earlier task of its slot, which has the same exclusive mount"
        elif destination is not None:
            placed = place_with_data(task, destination, group)
            if placed is None and holds:
                placed = task, "", holds[0].wait_reason  # the task could otherwise land on a held node
        if placed is None and folder_group is not None and folder_group.paths:
            placed = place_with_folders(task, folder_group, group)
        elif placed is None and service is not None and not task.node_id:
            data = host_data_of(locations, spec_of_revision(service, revision), task.slot)
            placed = None if data is None else place_with_host_data(task, data.node_id, group)
        if placed is None and destination is not None and not destination.volume_nodes:
            placed = place_with_former_volumes(task, group)
        if placed is None:
            unplaced_slots.add(slot)
        else:
            yield placed
        if (is_exclusive or is_single_node or placed is not None) and task.id not in table.booked:
            table.writers.wait(task, revision)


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
