"""Keep an old version from starting on data that its successor has converted and never served (pure).

    snapshot: the node copies the volumes between the two versions, after which the old one may not start -> ready
        -> the new version serves, or stays: the copy is dropped
        -> the old version is to return: a restore stops the tasks and fetches the copy -> ready
            -> no task has served: the volumes are replaced. If that fails, the service is stopped
            -> otherwise they stay

So it does not matter who brings the old version back: the release's undo, its `failure_action`, or a later release.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.storage.mount_claims import writes_data
from pyswarm.common.rules.tasks.servers import is_listening, shows_server
from pyswarm.common.rules.tasks.task_ends import was_withdrawn
from pyswarm.manager.core.releases.conversions import stop_former_version
from pyswarm.manager.core.releases.history import require_release, with_status, write_stack
from pyswarm.manager.core.releases.restore_points import new_images
from pyswarm.manager.core.scheduler.mounts.holds import converting_tasks, tasks_with
from pyswarm.manager.core.tasks.task_data import name_in_slot, name_on_node
from pyswarm.manager.core.volumes.copies import find_point
from pyswarm.manager.features.restore_points.operations import POINT_SECONDS, point_operations, restore_operations
from pyswarm.manager.features.volumes.operations import operation_on
from pyswarm.manager.features.volumes.phases import abandon, enter, fail
from pyswarm.manager.features.volumes.sets import tasks_using
from pyswarm.manager.store.changes import Change, NewId, Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.releases import PointVolume, RestorePoint, Rollout, Stack
from pyswarm.proto.model.spec import ServiceSpec, container_images_of, mounts_of, reservations_of
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.volumes import OperationKind, OperationPhase, PointMark, PointPurpose, VolumeOperation

REPORT_SECONDS_MAX: Final = 60.0
"""How long after the new version's failure the old one waits for the node to report its copy."""


def guard_conversions(
    snapshot: Snapshot, stack: Stack, rollout: Rollout, point: RestorePoint, *, now: float, new_id: NewId
) -> list[Change]:
    """Start a snapshot for each server that gets a new image, and has all its data to itself and in the point."""
    changes: list[Change] = []
    for service, spec in new_images(snapshot, require_release(snapshot, stack.id, rollout.number), rollout):
        tasks = [task for task in snapshot.tasks_of_service(service.id) if task.is_live]
        # A program that never listens may do work for others from its first instruction.
        if len(tasks) != 1 or not is_listening(tasks[0].status) or _needs(service.spec) != _needs(spec):
            continue
        if not (volumes := _own_volumes(snapshot, service, tasks[0], point)):
            continue

        mark = PointMark(new_id(), stack.id, rollout.number, PointPurpose.CONVERSION.value, now + POINT_SECONDS)
        (started,) = point_operations(snapshot, volumes, mark, now=now, new_id=new_id)
        earlier_ids = [task.id for task in tasks_with(snapshot, started.operation) if task is not tasks[0]]
        operation = replace(
            started.operation,
            former_images=container_images_of(service.spec.task_template),
            former_task_ids=tuple(dict.fromkeys((tasks[0].id, *earlier_ids))),
            label=service.spec.name,
        )
        changes += started._replace(operation=operation).changes(snapshot)
    return changes


def advance_conversion(snapshot: Snapshot, *, operation_id: str, now: float, new_id: NewId) -> Plan:
    operation = snapshot.find(VolumeOperation, operation_id)
    if operation is None or operation.phase > OperationPhase.FETCHING:
        return Plan()
    if operation.kind is OperationKind.RESTORE:
        return _finish_restore(snapshot, operation, now)

    may_return = _is_release_under_way(snapshot, operation) or _is_return_under_way(snapshot, operation)
    is_returning = _has_former_spec(snapshot, operation) or _holds_former_task(snapshot, operation)
    if not operation.is_ready:
        if is_returning and (tasks := converting_tasks(snapshot, operation)):
            return _await_copy(snapshot, operation, tasks, now)
        return Plan() if may_return else fail(snapshot, operation, "the new version has not started", "", now=now)

    ended = enter(operation, OperationPhase.SUCCEEDED, now=now)
    if _may_have_new_writes(snapshot, operation):
        return ended
    if is_returning and _later_tasks(snapshot, operation):
        return ended + Plan(tuple(_start_restore(snapshot, operation, now=now, new_id=new_id)))
    is_needed = may_return and not _holds_former_task(snapshot, operation)
    return Plan() if is_needed else ended


def _await_copy(snapshot: Snapshot, guard: VolumeOperation, tasks: Sequence[Task], now: float) -> Plan:
    """The wait needs a limit, since an init container that does not write the volumes fails without causing a copy."""
    waited_seconds = now - min(task.status.timestamp for task in tasks)
    if abs(waited_seconds) < REPORT_SECONDS_MAX:  # the clock may have been set back
        return Plan()
    return fail(snapshot, guard, "its node has reported no copy", "", now=now)


def _needs(spec: ServiceSpec) -> object:
    """With other needs, the new version may have to wait for a move or a conversion, which this would block."""
    template = spec.task_template
    mounts = [(m.source, m.subpath, m.target, m.volume) for m in mounts_of(template) if writes_data(m)]
    return mounts, template.placement, reservations_of(template)


def _own_volumes(snapshot: Snapshot, service: Service, task: Task, point: RestorePoint) -> list[PointVolume]:
    """Return all that the task writes, if one operation can restore that and nobody else uses it; otherwise none."""
    sources = (mount.source for mount in mounts_of(service.spec.task_template) if writes_data(mount))
    names = {name_on_node(name_in_slot(s, service.spec.name, task.slot), snapshot.node(task.node_id)) for s in sources}
    volumes = [volume for volume in point.covered if volume.name in names and volume.node_id == task.node_id]

    has_one_driver = len({bool(volume.limit_bytes) for volume in volumes}) == 1
    is_idle = not any(operation_on(snapshot, name, task.node_id) for name in names)
    is_alone = [each.id for each in tasks_using(snapshot, names, task.node_id)] == [task.id]
    return volumes if len(volumes) == len(names) and has_one_driver and is_idle and is_alone else []


def _start_restore(snapshot: Snapshot, guard: VolumeOperation, *, now: float, new_id: NewId) -> Iterator[Change]:
    assert guard.point is not None
    copy_ids = [(part.name, part.new_copy_id) for part in guard.volumes]
    if not all(find_point(snapshot, name, copy_id)[0] for name, copy_id in copy_ids):
        yield from stop_former_version(snapshot, guard, "the copy from before the new version was discarded").changes
        return
    for started in restore_operations(snapshot, copy_ids, guard.point, now=now, new_id=new_id):
        operation = replace(
            started.operation,
            former_images=guard.former_images,
            former_task_ids=guard.former_task_ids,
            label=guard.label,
        )
        yield from started._replace(operation=operation).changes(snapshot)


def _finish_restore(snapshot: Snapshot, operation: VolumeOperation, now: float) -> Plan:
    """The new version may have begun to serve just before it was stopped, so this is decided once it has ended."""
    names = [part.name for part in operation.volumes]
    if _may_have_new_writes(snapshot, operation):
        return abandon(snapshot, operation, "the new version has served, so its data stays", "", now=now)
    if not operation.is_ready or tasks_using(snapshot, names, operation.source_node_id):
        return Plan()

    plan = enter(operation, OperationPhase.STOPPING, now=now)
    assert operation.point is not None
    stack = snapshot.stack(operation.point.stack)
    if stack is None or (status := stack.status_of(operation.point.release)) is None:
        return plan
    notes = (
        f"Volume {part.name} was restored, because the new version of {operation.label} had changed it and never "
        f"served. The changed data is saved as {part.old_copy_id}."
        for part in operation.volumes
    )
    stack = with_status(stack, status.number, data_notes=(*status.data_notes, *notes))
    return plan + Plan(tuple(write_stack(snapshot, stack)))


def _may_have_new_writes(snapshot: Snapshot, operation: VolumeOperation) -> bool:
    """Whether anything but new tasks that never served may have written since the copy.

    A slot's oldest tasks are deleted first. So while the old version's last task is on record, all later ones are.
    """
    if (former := snapshot.task(operation.former_task_ids[0])) is None:
        return True
    return any(
        task.service_id != former.service_id or _may_have_served(task) or _is_former(snapshot, operation, task)
        for task in _later_tasks(snapshot, operation)
    )


def _may_have_served(task: Task) -> bool:
    """Only its node knows for certain, and says so when the task has ended."""
    has_had_container = task.status.container_status is not None or task.status.running_at > 0
    is_unknown = task.state is TaskState.ORPHANED or (has_had_container and not task.status.was_unreached)
    return shows_server(task.status) or (task.state.is_terminal and is_unknown)


def _later_tasks(snapshot: Snapshot, operation: VolumeOperation) -> list[Task]:
    tasks = tasks_with(snapshot, operation)
    return [task for task in tasks if task.id not in operation.former_task_ids and _may_have_started(task)]


def _may_have_started(task: Task) -> bool:
    awaits_start = task.desired_state < TaskState.RUNNING and task.state < TaskState.STARTING
    return task.state >= TaskState.ASSIGNED and not awaits_start and not was_withdrawn(task)


def _has_former_spec(snapshot: Snapshot, operation: VolumeOperation) -> bool:
    service = snapshot.service_by_name(operation.label)
    return service is not None and container_images_of(service.spec.task_template) == operation.former_images


def _holds_former_task(snapshot: Snapshot, operation: VolumeOperation) -> bool:
    service = snapshot.service_by_name(operation.label)
    tasks = snapshot.tasks_of_service(service.id) if service is not None else ()
    return any(t.is_live and t.state < TaskState.ASSIGNED and _is_former(snapshot, operation, t) for t in tasks)


def _is_former(snapshot: Snapshot, operation: VolumeOperation, task: Task) -> bool:
    revision = snapshot.revision_of(task)
    return revision is not None and container_images_of(revision.task_template) == operation.former_images


def _is_release_under_way(snapshot: Snapshot, operation: VolumeOperation) -> bool:
    assert operation.point is not None
    stack = snapshot.stack(operation.point.stack)
    return stack is not None and stack.rollout is not None and stack.rollout.number == operation.point.release


def _is_return_under_way(snapshot: Snapshot, operation: VolumeOperation) -> bool:
    """Whether a later release brings the old version back, without its data. It may first wait for its own point."""
    assert operation.point is not None
    stack = snapshot.stack(operation.point.stack)
    if stack is None or (rollout := stack.rollout) is None or rollout.data.restored is not None:
        return False
    specs = (s for s in require_release(snapshot, stack.id, rollout.number).services if s.name == operation.label)
    return any(container_images_of(spec.task_template) == operation.former_images for spec in specs)
