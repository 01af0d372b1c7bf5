"""Hand a slot over to its next task: the one place where a new task gets what it must remember (pure)."""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from pyswarm.common.rules.storage.container_files import has_had_files, has_started, leaves_task_volumes
from pyswarm.common.rules.storage.mount_claims import data_mounts
from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.common.rules.tasks.served_ports import runs_as_worker
from pyswarm.common.rules.tasks.servers import has_served
from pyswarm.common.rules.tasks.slot_history import age_key
from pyswarm.common.rules.tasks.task_ends import has_exited
from pyswarm.manager.core.orchestrator.ended_files import version_before_release
from pyswarm.manager.core.orchestrator.updates.restarts import runs_same_containers
from pyswarm.manager.core.tasks.attempts import earlier_attempts, version_in_use
from pyswarm.manager.core.tasks.keeps import names_volumes
from pyswarm.manager.core.tasks.node_failures import inherited_failures
from pyswarm.manager.core.tasks.placement import is_drained
from pyswarm.manager.core.tasks.revisions import spec_of_revision
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import TaskState


def as_successor(snapshot: Snapshot, service: Service, task: Task, others: Collection[Task]) -> Task:
    """`others` are the slot's current tasks, as they will be in the commit that creates `task`."""
    keeps = service.keeps
    if keeps.files:
        task = replace(task, keeps_files=True)
    if keeps.sets_files_aside and can_store(snapshot, "Task.sets_files_aside"):
        task = replace(task, sets_files_aside=True)
    if names_volumes(snapshot, service):
        task = replace(task, keeps_volumes=True)
    if not others:
        return task
    task = replace(task, attempt=max(other.attempt for other in others) + 1)

    predecessors = sorted((other for other in others if other.desired_state < TaskState.REMOVE), key=age_key)
    if not predecessors:
        return task  # the slot was scaled away, and begins anew
    task = replace(task, node_failures=inherited_failures(predecessors, task))
    earlier = replace(
        earlier_attempts(service, predecessors, task),
        drained_node_id=_drained_node_id(snapshot, predecessors),
        has_served=any(map(has_served, predecessors)) and can_store(snapshot, "EarlierAttempts.has_served"),
        data_changed_at=_data_changed_at(snapshot, service, predecessors, task),
        follows_worker=keeps.files and _follows_worker(predecessors, task),
        fallback_files_task_id=_fallback_files_task_id(snapshot, service, predecessors, task) if keeps.files else "",
    )
    find_source = _files_source if task.keeps_files else _task_volumes_source
    if source := find_source(snapshot, service, predecessors, task):
        # A replica that was asked to move uses its files only if it comes back to their node.
        earlier = replace(earlier, files_task_id=source.id, files_node_id="" if source.move else source.node_id)
    return replace(task, earlier=earlier)


def _files_source(snapshot: Snapshot, service: Service, predecessors: Sequence[Task], successor: Task) -> Task | None:
    """Return the task with whose files a persistent replica continues; None after a change."""
    revision = snapshot.revision_of(successor)
    for task in filter(has_had_files, reversed(predecessors)):
        if revision is not None and runs_same_containers(service, snapshot.revision_of(task), revision):
            return task
    return None


def _fallback_files_task_id(snapshot: Snapshot, service: Service, predecessors: Sequence[Task], successor: Task) -> str:
    """Return the last task that has the files of the version to which an undo, or else a rollback, would return."""
    if not can_store(snapshot, "EarlierAttempts.fallback_files_task_id"):
        return ""
    version = version_before_release(snapshot, service) or service.fallback_version
    holders = [task for task in predecessors if has_had_files(task) and task.spec_version <= version]
    return holders[-1].id if holders and successor.spec_version > version else ""


def _task_volumes_source(
    snapshot: Snapshot, service: Service, predecessors: Sequence[Task], successor: Task
) -> Task | None:
    """Return the task that has ended by itself and left its task volumes. Each run of a job starts afresh."""
    revision = snapshot.revision_of(successor)
    if revision is None or service.spec.mode.is_job or not leaves_task_volumes(revision.task_template):
        return None

    last = next(filter(has_started, reversed(predecessors)), None)
    if last is None or not has_exited(last):
        return None
    return last if runs_same_containers(service, snapshot.revision_of(last), revision) else None


def _follows_worker(predecessors: Sequence[Task], successor: Task) -> bool:
    running = [task for task in predecessors if task.state is TaskState.RUNNING]
    return bool(running) and runs_as_worker(running[-1], now=successor.created_at)


def _drained_node_id(snapshot: Snapshot, predecessors: Sequence[Task]) -> str:
    """Return the node that the slot has left last, if that is still drained."""
    node_ids = [task.node_id for task in reversed(predecessors)] + [earlier_of(predecessors[-1]).drained_node_id]
    nodes = filter(None, map(snapshot.node, node_ids))
    return next((node.id for node in nodes if is_drained(node)), "")


def _data_changed_at(snapshot: Snapshot, service: Service, predecessors: Sequence[Task], successor: Task) -> float:
    """Compare with the task that last had the slot: the newest may be that of a failed update, which wrote nothing."""
    version = version_in_use(predecessors)
    previous = next((task for task in reversed(predecessors) if task.spec_version == version), predecessors[-1])
    if previous.spec_version != successor.spec_version:
        before, after = (spec_of_revision(service, snapshot.revision_of(task)) for task in (previous, successor))
        if data_mounts(before.task_template) != data_mounts(after.task_template):
            return successor.created_at
    return earlier_of(previous).data_changed_at
