"""List the decisions that restore points need now (pure). Each reads only the store, so a new leader just goes on."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from pyswarm.manager.features.restore_points.conversions import advance_conversion
from pyswarm.manager.features.restore_points.restoring import advance_rollback
from pyswarm.manager.features.restore_points.taking import advance_point
from pyswarm.manager.features.volumes.phases import fail
from pyswarm.manager.features.volumes.transitions import unfinished_operations
from pyswarm.manager.store.changes import NewId, Plan
from pyswarm.manager.store.kinds import YES, Kind
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.releases import DataStep, Stack
from pyswarm.proto.model.volumes import OperationPhase, PointPurpose, VolumeOperation


class Decision(NamedTuple):
    """`decide` takes a snapshot and `now`. The others name its subject."""

    kind: Kind
    id: str
    decide: Callable[..., Plan]


def due_decisions(snapshot: Snapshot, new_id: NewId) -> Iterator[Decision]:
    for operation in unfinished_operations(snapshot):
        if operation.guards_conversion:
            decide = partial(advance_conversion, operation_id=operation.id, new_id=new_id)
            yield Decision("operation", operation.id, decide)
        elif operation.point is not None and operation.point.purpose == PointPurpose.RELEASE:
            yield Decision("operation", operation.id, partial(cancel_unwanted, operation_id=operation.id))

    for stack in snapshot.found_by(Stack, "running", YES):
        if stack.rollout is not None and stack.rollout.data.step:
            advance = advance_point if stack.rollout.data.step == DataStep.POINT else advance_rollback
            yield Decision("stack", stack.id, partial(advance, name=stack.id, new_id=new_id))


def cancel_unwanted(snapshot: Snapshot, *, operation_id: str, now: float) -> Plan:
    """Fail an operation for which its release no longer waits, unless it has begun to replace the volumes."""
    operation = snapshot.find(VolumeOperation, operation_id)
    if operation is None or operation.point is None or operation.phase >= OperationPhase.ACTIVATING:
        return Plan()
    stack = snapshot.stack(operation.point.stack)
    if stack is not None and stack.rollout is not None and operation.id in stack.rollout.data.operation_ids:
        return Plan()
    return fail(snapshot, operation, "its release no longer waits for it", "", now=now)
