"""Return a stack's volumes to a restore point, before its rollback applies the earlier services (pure).

    FETCH: each node builds a complete copy beside the volume, while the services run
    CHECK, STOP: core/releases/rollout.py authorizes the stage, for the last time
    SWITCH: all services stop, and each volume changes places with its copy

Until every node is ready, a failure changes nothing. The rollback's stage starts the services again, so neither
version runs on the other's data. What a volume held is a saved copy, which never expires.
"""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.core.orchestrator.stopping import started
from pyswarm.manager.core.releases.history import with_status, write_stack
from pyswarm.manager.core.releases.restore_points import one_time_steps
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.copies import find_point
from pyswarm.manager.features.restore_points.operations import end_backups_of, restore_operations
from pyswarm.manager.features.volumes import lookup
from pyswarm.manager.features.volumes.operations import operation_on
from pyswarm.manager.features.volumes.phases import enter
from pyswarm.manager.features.volumes.preemption import with_plan
from pyswarm.manager.store.changes import Change, NewId, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.releases import DataStep, ReleaseFailure, Rollout, Stack
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.volumes import OperationPhase, PointMark, VolumeOperation

BUSY_SECONDS_MAX: Final = 60.0
"""For how long a rollback waits for another operation on its volumes."""


def advance_rollback(snapshot: Snapshot, *, name: str, now: float, new_id: NewId) -> Plan:
    stack = snapshot.stack(name)
    if stack is None or (rollout := stack.rollout) is None or not rollout.data.step or not rollout.data.restored:
        return Plan()
    if rollout.aborted_by:
        return Plan()
    if not rollout.data.operation_ids:
        ending = end_backups_of(snapshot, rollout.data.restored.covered, now=now)
        plan = _start(with_plan(snapshot, ending), stack, rollout, now=now, new_id=new_id)
        return plan + ending if plan.changes else plan

    operations = list(filter(None, (snapshot.find(VolumeOperation, id) for id in rollout.data.operation_ids)))
    failures = [
        ReleaseFailure(reason=op.error, remedy=op.remedy) for op in operations if op.phase is OperationPhase.FAILED
    ]
    is_forgotten = len(operations) < len(rollout.data.operation_ids)
    if is_forgotten:
        failures.append(ReleaseFailure(reason="the managers no longer know the outcome of a restore"))

    if rollout.data.step != DataStep.SWITCH:
        if failures:
            return _fail(snapshot, stack, rollout, failures[0], now=now)
        if rollout.data.step == DataStep.FETCH and all(operation.is_ready for operation in operations):
            return _write(snapshot, _with_data(stack, rollout, step=DataStep.CHECK.value), "has fetched its data")
        return _switch(snapshot, stack, rollout, operations, now) if rollout.data.step == DataStep.STOP else Plan()

    if not all(operation.is_finished for operation in operations):
        return Plan()
    stack = with_status(stack, rollout.number, data_notes=_notes(operations))
    if failures:
        # After its commit, even a failed restore may have replaced a volume.
        is_untouched = not is_forgotten and not any(_is_committed(snapshot, rollout, op) for op in operations)
        return _fail(snapshot, stack, rollout, failures[0], now=now, is_untouched=is_untouched)
    if any(_still_runs(snapshot, service) for service in _stopped_services(snapshot, rollout)):
        return Plan()

    # The rollback's stage starts only the services of its release, and neither steps nor those created by hand.
    written = {*rollout.services, *rollout.removed}
    others = [service for service in _stopped_services(snapshot, rollout) if service.spec.name not in written]
    stack = _with_data(stack, rollout, step=DataStep.NONE.value)
    return _write(snapshot, stack, "has restored the volumes", [Update(started(service)) for service in others])


def refuse_newer_version(snapshot: Snapshot, service: Service, spec: ServiceSpec) -> ServiceSpec:
    """A service's own `failure_action` must not bring the newer version back onto the restored data."""
    stack = snapshot.stack(service.stack)
    if stack is not None and stack.rollout is not None and service.spec.name in stack.rollout.data.stopped:
        raise FailedPrecondition("its data was restored, and belongs to this version")
    return spec


def _start(snapshot: Snapshot, stack: Stack, rollout: Rollout, *, now: float, new_id: NewId) -> Plan:
    point = rollout.data.restored
    assert point is not None
    for volume in point.covered:
        record, _ = find_point(snapshot, volume.name, volume.copy_id)
        if record is None:
            failure = ReleaseFailure(reason=f"the restore point of volume {volume.name} was discarded")
            return _fail(snapshot, stack, rollout, failure, now=now)
        if operation_on(snapshot, record.name, record.node_id) and 0 <= now - rollout.data.since < BUSY_SECONDS_MAX:
            return Plan()
        try:
            lookup.check_available(snapshot, [record])
        except SwarmError as error:
            return _fail(snapshot, stack, rollout, ReleaseFailure(reason=error.message, remedy=error.remedy), now=now)

    copy_ids = [(volume.name, volume.copy_id) for volume in point.covered]
    restores = restore_operations(
        snapshot, copy_ids, PointMark(point.id, stack.id, rollout.number), now=now, new_id=new_id
    )
    stack = _with_data(stack, rollout, operation_ids=tuple(each.operation.id for each in restores))
    return _write(
        snapshot, stack, "fetches its data", [change for each in restores for change in each.changes(snapshot)]
    )


def _switch(
    snapshot: Snapshot, stack: Stack, rollout: Rollout, operations: Sequence[VolumeOperation], now: float
) -> Plan:
    """Services without volumes stop too: they may cache the data, or migrate it again when they reconnect."""
    services = [s for s in snapshot.services_of_stack(stack.id) if s.spec.task_template.one_off is None]
    steps = one_time_steps([service.spec for service in services]).union(rollout.steps)
    ended = {s.spec.name for s in services if s.spec.name in steps and not _is_at_work(snapshot, s)}
    running = [service for service in services if service.spec.name not in ended and not service.is_stopped]

    changes: list[Change] = [Update(replace(service, is_stopped=True)) for service in running]
    changes += (change for op in operations for change in enter(op, OperationPhase.STOPPING, now=now).changes)
    # An earlier attempt may have left services stopped.
    names = {service.spec.name for service in running} | _left_stopped(services, steps)
    names |= {service.spec.name for service in services if service.restore_error}
    stack = _with_data(stack, rollout, step=DataStep.SWITCH.value, since=now, stopped=tuple(sorted(names)))
    return _write(snapshot, stack, "stops the services to restore their data", changes)


def _left_stopped(services: Sequence[Service], steps: frozenset[str]) -> set[str]:
    """Return the services of a stack of which none runs. One that a user has stopped among others stays so."""
    servers = [service for service in services if service.spec.name not in steps]
    return {service.spec.name for service in servers} if all(service.is_stopped for service in servers) else set()


def _is_committed(snapshot: Snapshot, rollout: Rollout, operation: VolumeOperation) -> bool:
    records = (find_point(snapshot, part.name, part.backup_id)[0] for part in operation.volumes)
    return any(record is None or record.relocated_at >= rollout.data.since for record in records)


def _fail(
    snapshot: Snapshot,
    stack: Stack,
    rollout: Rollout,
    failure: ReleaseFailure,
    *,
    now: float,
    is_untouched: bool = True,
) -> Plan:
    """The release's undo then takes back its secrets and configs, which is all that it has written."""
    changes: list[Change] = []
    if is_untouched:
        outcome = "No volume was changed."
        stopped = _stopped_services(snapshot, rollout)
        changes += (Update(started(service)) for service in stopped if not service.restore_error)
    else:
        outcome = (
            "The services stay stopped, because only some volumes were restored. Fix the cause, and run "
            f"`pyswarm stack rollback --with-data {stack.id}` again."
        )
    failure = replace(failure, remedy=f"{outcome} {failure.remedy}".strip())
    data = replace(rollout.data, step=DataStep.NONE.value, operation_ids=(), stopped=())
    stack = with_status(
        replace(stack, rollout=replace(rollout, data=data, undo_at=now)), rollout.number, failure=failure
    )
    return _write(snapshot, stack, f"failed to restore its data: {failure.reason}", changes)


def _notes(operations: Sequence[VolumeOperation]) -> tuple[str, ...]:
    return tuple(
        f"Volume {part.name} was restored. `pyswarm data restore {part.old_copy_id}` brings back what it held before."
        for operation in operations
        if operation.phase is OperationPhase.SUCCEEDED
        for part in operation.volumes
    )


def _stopped_services(snapshot: Snapshot, rollout: Rollout) -> list[Service]:
    return list(filter(None, map(snapshot.service_by_name, rollout.data.stopped)))


def _is_at_work(snapshot: Snapshot, step: Service) -> bool:
    """A job has no live task while it waits to retry."""
    return step.job_status.is_active or any(task.is_live for task in snapshot.tasks_of_service(step.id))


def _still_runs(snapshot: Snapshot, service: Service) -> bool:
    running = (t for t in snapshot.tasks_of_service(service.id) if TaskState.STARTING <= t.state <= TaskState.RUNNING)
    return service.is_stopped and any(not is_lost(snapshot.node(task.node_id)) for task in running)


def _with_data(stack: Stack, rollout: Rollout, **fields: object) -> Stack:
    return replace(stack, rollout=replace(rollout, data=replace(rollout.data, **fields)))


def _write(snapshot: Snapshot, stack: Stack, event: str, changes: Sequence[Change] = ()) -> Plan:
    return Plan((*changes, *write_stack(snapshot, stack)), why=f"the rollback of stack {stack.id} {event}")
