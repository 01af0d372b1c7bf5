"""Have the nodes copy the source's volumes, and follow their operations (pure)."""

from msgspec.structs import replace

from pyswarm.manager.features.restore_points.new_volumes import start_copies
from pyswarm.manager.features.volumes.transitions import cancel
from pyswarm.manager.store.changes import Change, Create, NewId, Plan, Update
from pyswarm.manager.store.kinds import YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.copies import FillState, StackCopy
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.volumes import OperationPhase, VolumeOperation, VolumeOwner


def advance_filling(snapshot: Snapshot, copy: StackCopy, *, now: float, new_id: NewId) -> Plan:
    """A copy is given up once no release waits for it."""
    stack = snapshot.stack(copy.id)
    is_wanted = stack is not None and stack.is_releasing
    if not copy.operation_ids:
        return _start(snapshot, copy, now=now, new_id=new_id) if is_wanted else _fail(copy, "it was cancelled")

    operations = [snapshot.find(VolumeOperation, id) for id in copy.operation_ids]
    errors = [_error_of(each) for each in operations if each is None or each.phase is OperationPhase.FAILED]
    unfinished = [each for each in operations if each is not None and not each.is_finished]
    if not unfinished:
        return _fail(copy, errors[0]) if errors else _finish(copy, now)
    if is_wanted and not errors:
        return Plan()

    changes: list[Change] = []
    for operation in unfinished:
        if operation.phase is not OperationPhase.ACTIVATING:
            changes += cancel(snapshot, operation, now=now).changes
    if errors and not copy.failure:
        changes.append(Update(replace(copy, failure=errors[0])))
    return Plan(tuple(changes), why=f"the data for stack {copy.id} is no longer needed")


def _start(snapshot: Snapshot, copy: StackCopy, *, now: float, new_id: NewId) -> Plan:
    running = snapshot.found_by(VolumeOperation, "running", YES)
    if any(volume.name in copy.volumes for operation in running for volume in operation.volumes):
        return Plan()  # a backup, a move or another copy comes first
    try:
        changes, ids = start_copies(snapshot, copy.volumes, {STACK_LABEL: copy.id}, now=now, new_id=new_id)
    except SwarmError as error:
        return _fail(copy, error.message)
    if not ids:
        return _finish(copy, now)

    # Without an owner, `down --volumes` would leave the volumes that no task has mounted yet.
    unowned = (name for name in sorted(copy.volumes.values()) if snapshot.find(VolumeOwner, name) is None)
    changes += (Create(VolumeOwner(name, stack=copy.id)) for name in unowned)
    started = replace(copy, operation_ids=tuple(ids))
    return Plan((*changes, Update(started)), why=f"the data of stack {copy.source} is being copied")


def _error_of(operation: VolumeOperation | None) -> str:
    return "the record of its operation is gone" if operation is None else operation.error


def _finish(copy: StackCopy, now: float) -> Plan:
    filled = replace(copy, state=FillState.READY.value, filled_at=now, operation_ids=())
    return Plan((Update(filled),), why=f"stack {copy.id} has its data")


def _fail(copy: StackCopy, cause: str) -> Plan:
    """The first cause counts: later ones are the cancellations that it has brought."""
    failed = replace(copy, state=FillState.FAILED.value, failure=copy.failure or cause, operation_ids=())
    return Plan((Update(failed),), why=f"the data for stack {copy.id} was not copied: {failed.failure}")
