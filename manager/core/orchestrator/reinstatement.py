"""Reinstate the tasks of a node that was only silent: undo each eviction that led to no replacement (pure).

A node that is down receives no assignments, so it has not seen that its tasks are to stop. The dispatcher writes these
changes in the entry that marks the node ready, before it sends any. This is the only case in which a desired state
decreases. The pending replacement is deleted in the same entry, which conflicts with its placement, so only one of the
two tasks wins. See docs/contributing/design/reinstatement.md.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.tasks.slot_history import SlotKey, slot_key
from pyswarm.common.rules.tasks.task_ends import was_evicted, was_stopped_with_service
from pyswarm.manager.core.orchestrator.updates.outdated import Outdated
from pyswarm.manager.core.scheduler.mounts.holds import stopping_hold, volumes_on_node
from pyswarm.manager.core.tasks.network_support import addressed_network_ids
from pyswarm.manager.core.tasks.placement import is_eligible
from pyswarm.manager.core.tasks.task_data import placed_at
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume, is_usable
from pyswarm.manager.core.volumes.locations import locations_of_volume
from pyswarm.manager.store.batch import encoded
from pyswarm.manager.store.changes import Change, Delete, Expect, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Network, Node, Revision, Service, Task
from pyswarm.proto.model.states import NodeState, TaskState, UpdateState
from pyswarm.proto.model.volumes import OperationKind, VolumeOperation

CHANGES_BYTES_MAX: Final = 1024 * 1024
"""The changes must fit one Raft entry together with the node. Further tasks stay evicted."""

_RunSlot = tuple[SlotKey, int]
"""A slot's key and a job iteration: each run of a job has its own slots."""


def reinstate_tasks(snapshot: Snapshot, node: Node) -> tuple[Change, ...]:
    """Return the changes to write atomically with `node`, which is the new record of a node in the snapshot."""
    stored = snapshot.node(node.id)
    if stored is None or not _was_only_silent(stored, node):
        return ()

    by_service: defaultdict[str, list[Task]] = defaultdict(list)
    for task in snapshot.tasks_of_node(node.id):
        by_service[task.service_id].append(task)

    changes: list[Change] = []
    size = 0
    for service in filter(None, map(snapshot.service, by_service)):
        for slot_changes in _changes_by_slot(snapshot, node, service, by_service[service.id]):
            size += len(encoded(slot_changes).encoded)
            if size > CHANGES_BYTES_MAX:
                return tuple(changes)
            changes += slot_changes
    return tuple(changes)


def _was_only_silent(old: Node, new: Node) -> bool:
    """The instance id changes at each boot. A node that has shut down gracefully is DISCONNECTED, not DOWN."""
    is_same_boot = bool(new.description.instance_id) and new.description.instance_id == old.description.instance_id
    return is_same_boot and old.status.state is NodeState.DOWN


def _changes_by_slot(
    snapshot: Snapshot, node: Node, service: Service, tasks_on_node: Sequence[Task]
) -> Iterator[tuple[Change, ...]]:
    """Yield the changes for one service's tasks on the node, in groups that must not be split."""
    started = [task for task in tasks_on_node if TaskState.STARTING <= task.state <= TaskState.RUNNING]
    for task in started:
        if task.is_wanted:
            # The orchestrator may be about to write its eviction. A new version makes it decide again.
            yield (Update(task),)

    evicted = list(filter(was_evicted, started))
    if not evicted or service.is_stopped:
        return

    # The slot of a global service has all its tasks on this node.
    candidates = tasks_on_node if service.spec.mode.is_per_node else snapshot.tasks_by_id(service.id).values()
    open_slots: dict[_RunSlot, list[Task]] = {_run_slot(service, task): [] for task in evicted}
    for task in candidates:
        if (slot_tasks := open_slots.get(_run_slot(service, task))) is not None:
            slot_tasks.append(task)

    for task in evicted:
        key = _run_slot(service, task)
        if key in open_slots and (changes := _reinstate(snapshot, node, service, task, open_slots[key])):
            del open_slots[key]  # a slot gets back only one task
            yield changes


def _run_slot(service: Service, task: Task) -> _RunSlot:
    return slot_key(service, task), task.job_iteration


def _reinstate(
    snapshot: Snapshot, node: Node, service: Service, evicted: Task, slot_tasks: Sequence[Task]
) -> tuple[Change, ...]:
    """Return the changes that give an evicted task its slot back; none if it must stay evicted."""
    replacements = _unplaced_replacements(evicted, slot_tasks)
    if replacements is None or not _is_still_needed(snapshot, service, evicted, replacements):
        return ()

    desired_state = TaskState.COMPLETE if service.spec.mode.is_job else TaskState.RUNNING
    reinstated = replace(evicted, desired_state=desired_state, stop_why="", stop_reason=None)
    if not _may_run(snapshot, node, reinstated):
        return ()

    deletions = (Delete("task", task.id, task.version) for task in replacements)
    return Expect("service", service.id, service.version), *deletions, Update(reinstated)


def _unplaced_replacements(evicted: Task, slot_tasks: Sequence[Task]) -> list[Task] | None:
    """Return the tasks that were to take an evicted task's place, or None if one of them may have reached a node."""
    later = [task for task in slot_tasks if task.attempt > evicted.attempt]
    # An attempt that had ended before the eviction, as in a failed update, has replaced nothing.
    given_up = [task for task in later if not task.is_live and task.version >= evicted.version]
    replacements = [*given_up, *(task for task in slot_tasks if task.is_live)]
    return replacements if all(task.state < TaskState.ASSIGNED for task in replacements) else None


def _is_still_needed(snapshot: Snapshot, service: Service, evicted: Task, replacements: Sequence[Task]) -> bool:
    if any(map(was_stopped_with_service, replacements)):
        return False
    is_awaited = any(task.is_live for task in replacements)
    if service.spec.mode.is_job:
        return is_awaited  # otherwise its run has ended, or has given its place to another slot
    if not Outdated(snapshot, service)(evicted):
        return True
    # An unfinished update replaces the task in its turn, after a prefetch. It fills an empty numbered slot at once.
    has_update_ended = service.update_status.state in (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)
    return not has_update_ended and (is_awaited or service.spec.mode.is_per_node)


def _may_run(snapshot: Snapshot, node: Node, task: Task) -> bool:
    revision = snapshot.revision_of(task)
    return (
        revision is not None
        and is_eligible(node, revision.task_template.placement.constraints)
        and _has_networks(snapshot, revision)
        and stopping_hold(snapshot, task) is None
        and all(_has_volume(snapshot, task, name) for name in volumes_on_node(revision, task.slot, node))
    )


def _has_networks(snapshot: Snapshot, revision: Revision) -> bool:
    """A task on a lost node does not prevent the removal of a network that its service has left."""
    networks = (snapshot.find(Network, id) for id in addressed_network_ids(revision.task_template.networks))
    return all(network is not None and not network.is_going for network in networks)


def _has_volume(snapshot: Snapshot, task: Task, name: str) -> bool:
    """Whether the data that the task has mounted is still the volume's active copy, and is to remain so."""
    for operation in snapshot.found_by(VolumeOperation, "volume", name):
        is_replacing = operation.kind in (OperationKind.RESTORE, OperationKind.FAILOVER)
        if is_replacing and operation.source_node_id == task.node_id:
            return False
    if (volume := find_cluster_volume(snapshot, name)) is not None:
        return is_usable(volume) and volume.relocated_at < placed_at(task)
    # A move or a restore takes the tasks off the record.
    return any(use.task_id == task.id for location in locations_of_volume(snapshot, name) for use in location.tasks)
