"""Decide what becomes of the files that an ended task has left on its node (pure).

They stay in place while the slot's next task may continue with them. They are discarded only if a user has asked for
new containers, and otherwise set aside as kept files. The agent carries this out (worker/agent/tasks/left_files.py).
"""

from collections.abc import Collection, Iterator, Sequence

from msgspec.structs import replace

from pyswarm.common.rules.storage.container_files import has_started, is_discard_requested, leaves_task_volumes
from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.common.rules.tasks.slot_history import attempts_by_slot
from pyswarm.common.rules.tasks.task_ends import was_evicted
from pyswarm.manager.core.orchestrator.updates.restarts import is_recreation, runs_same_containers
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Service, Task, revision_id
from pyswarm.proto.model.states import FilesFate, TaskState, UpdateState


def settle_files(snapshot: Snapshot, service: Service, tasks: Collection[Task]) -> list[Update]:
    """Return the writes that record the fates which have become known."""
    if service.spec.mode.is_job or not can_store(snapshot, "Task.files_fate"):
        return []

    revisions = snapshot.revisions_of_service(service.id)
    current = snapshot.revision(revision_id(service.id, service.spec_version))
    recreated = {old.spec_version for old in revisions if current is not None and is_recreation(old, current)}
    leaves_files = service.keeps.sets_files_aside or any(leaves_task_volumes(r.task_template) for r in revisions)
    if not leaves_files and not recreated and not any(task.sets_files_aside for task in tasks):
        return []
    if not any(map(_is_undecided, tasks)):
        return []

    updates = []
    for attempts in attempts_by_slot(service, tasks):
        for task, later in _undecided_with_later_tasks(attempts):
            if task.spec_version in recreated and not was_evicted(task):
                updates.append(Update(replace(task, files_fate=FilesFate.DISCARD)))
            elif (leaves_files or task.sets_files_aside) and (fate := _fate_after(snapshot, service, task, later)):
                updates.append(Update(replace(task, files_fate=fate)))
    return updates


def settles_predecessor(task: Task) -> bool:
    """Whether a task's state may decide the fate of an earlier task's files."""
    if task.earlier is None or task.state is not TaskState.RUNNING:
        return False
    return task.sets_files_aside or bool(task.earlier.files_task_id)


def version_before_release(snapshot: Snapshot, service: Service) -> int:
    """Return the spec version that the undo of an unfinished release would restore, or 0."""
    stack = snapshot.stack(service.stack)
    if stack is None or stack.rollout is None or stack.baseline is None:
        return 0
    return next((former.spec_version for former in stack.baseline.services if former.name == service.spec.name), 0)


def was_deleted_on_request(snapshot: Snapshot, task: Task, revision: Revision) -> bool:
    """Whether the node must be told to discard the files of a deleted task, which it last received as `task`.

    A node may learn of a task's deletion without the writes just before it, and by default sets the files aside.
    """
    may_set_aside = task.sets_files_aside or task.keeps_files
    if not may_set_aside or task.files_fate or is_discard_requested(task) or snapshot.task(task.id) is not None:
        return False

    service = snapshot.service(task.service_id)
    if service is None:
        return True
    if was_evicted(task) or service.spec.mode.is_per_node:
        return False

    in_slot = (other for other in snapshot.tasks_of_service(service.id) if other.slot == task.slot)
    is_scaled_away = all(other.desired_state is TaskState.REMOVE for other in in_slot)
    current = snapshot.revision(revision_id(service.id, service.spec_version))
    return is_scaled_away or (current is not None and not runs_same_containers(service, revision, current))


def _is_undecided(task: Task) -> bool:
    has_ended_on_node = task.state.is_terminal and task.state is not TaskState.ORPHANED and bool(task.node_id)
    return has_ended_on_node and not task.files_fate


def _undecided_with_later_tasks(attempts: Sequence[Task]) -> Iterator[tuple[Task, Sequence[Task]]]:
    """Leave out a task whose files another is about to take over."""
    awaited_ids = {earlier_of(task).files_task_id for task in attempts if task.is_live and not has_started(task)}
    for index, task in enumerate(attempts):
        if _is_undecided(task) and task.id not in awaited_ids:
            yield task, attempts[index + 1 :]


def _fate_after(snapshot: Snapshot, service: Service, task: Task, later: Sequence[Task]) -> FilesFate:
    """The files outlast an update until it and its release have succeeded, since nobody has asked to go back."""
    started = [other for other in later if has_started(other)]
    if not started:
        return FilesFate.UNDECIDED

    old, revisions = snapshot.revision_of(task), filter(None, map(snapshot.revision_of, started))
    if was_evicted(task) or any(runs_same_containers(service, old, new) for new in revisions):
        is_unique = task.sets_files_aside or service.keeps.sets_files_aside
        return FilesFate.SET_ASIDE if is_unique else FilesFate.DISCARD

    may_go_back = service.update_status.state in (
        UpdateState.UPDATING,
        UpdateState.PAUSED,
        UpdateState.ROLLBACK_STARTED,
        UpdateState.ROLLBACK_PAUSED,
    )
    if may_go_back or started[-1].state is not TaskState.RUNNING or version_before_release(snapshot, service):
        return FilesFate.UNDECIDED
    return FilesFate.DISCARD
