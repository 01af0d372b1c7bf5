"""Take the restore point for which a release waits (pure). Whatever goes wrong only leaves a volume uncovered.

manager/core/releases/restore_points.py has chosen the volumes, and ends the wait if this takes too long.
"""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.core.releases.history import status_of, with_status, write_stack
from pyswarm.manager.core.releases.restore_points import end_point, node_omission
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume
from pyswarm.manager.features.restore_points.conversions import guard_conversions
from pyswarm.manager.features.restore_points.operations import POINT_SECONDS, end_backups_of, point_operations
from pyswarm.manager.features.volumes.operations import operation_on
from pyswarm.manager.features.volumes.preemption import with_plan
from pyswarm.manager.store.changes import Change, NewId, Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.releases import DataStep, PointVolume, RestorePoint, Rollout, Stack
from pyswarm.proto.model.volumes import OperationPhase, PointMark, VolumeOperation

BUSY_SECONDS_MAX: Final = 10.0
"""For how long a point waits for another operation on its volumes, such as a scheduled backup."""


def advance_point(snapshot: Snapshot, *, name: str, now: float, new_id: NewId) -> Plan:
    stack = snapshot.stack(name)
    if stack is None or (rollout := stack.rollout) is None or rollout.data.step != DataStep.POINT:
        return Plan()
    point = status_of(stack, rollout.number).point
    assert point is not None
    if not rollout.data.operation_ids and point.covered:
        ending = end_backups_of(snapshot, point.covered, now=now)
        plan = _start(with_plan(snapshot, ending), stack, rollout, point, now=now, new_id=new_id)
        return plan + ending if plan.changes else plan

    operations = list(filter(None, (snapshot.find(VolumeOperation, id) for id in rollout.data.operation_ids)))
    point = replace(
        point,
        volumes=tuple(_with_result(snapshot, volume, operations) for volume in point.volumes),
        pause_seconds=max((operation.pause_seconds for operation in operations), default=0.0),
    )
    stack = with_status(stack, rollout.number, point=point)
    guards: Sequence[Change] = ()
    if all(volume.copy_id for volume in point.covered):
        ending = end_backups_of(snapshot, point.covered, now=now)
        guards = guard_conversions(with_plan(snapshot, ending), stack, rollout, point, now=now, new_id=new_id)
        guards = (*guards, *ending.changes) if guards else ()
        stack = end_point(stack, now=now)
    return Plan((*guards, *write_stack(snapshot, stack)), why=f"nodes have answered for a restore point of {name}")


def _start(
    snapshot: Snapshot, stack: Stack, rollout: Rollout, point: RestorePoint, *, now: float, new_id: NewId
) -> Plan:
    is_busy = any(operation_on(snapshot, volume.name, volume.node_id) for volume in point.covered)
    if is_busy and 0 <= now - rollout.data.since < BUSY_SECONDS_MAX:
        return Plan()

    point = replace(point, volumes=tuple(_with_obstacle(snapshot, volume) for volume in point.volumes))
    mark = PointMark(point.id, stack.id, rollout.number, expires_at=now + POINT_SECONDS)
    started = point_operations(snapshot, point.covered, mark, now=now, new_id=new_id)

    data = replace(rollout.data, operation_ids=tuple(each.operation.id for each in started))
    stack = with_status(replace(stack, rollout=replace(rollout, data=data)), rollout.number, point=point)
    changes = [change for each in started for change in each.changes(snapshot)]
    return Plan((*changes, *write_stack(snapshot, stack)), why=f"release {rollout.number} takes a restore point")


def _with_obstacle(snapshot: Snapshot, volume: PointVolume) -> PointVolume:
    if volume.omission:
        return volume
    if (operation := operation_on(snapshot, volume.name, volume.node_id)) is not None:
        return replace(volume, omission=f"a {operation.kind.name.lower()} of it was in progress")
    if (record := find_cluster_volume(snapshot, volume.name)) is not None:  # it may have moved since the plan
        volume = replace(volume, node_id=record.node_id, node_name=record.node_name)
    return replace(volume, omission=node_omission(snapshot, volume.node_id))


def _with_result(snapshot: Snapshot, volume: PointVolume, operations: Sequence[VolumeOperation]) -> PointVolume:
    if volume.omission or volume.copy_id:
        return volume
    operation = next((each for each in operations if each.source_node_id == volume.node_id), None)
    if operation is None:
        return replace(volume, omission="its node's answer was lost")
    if operation.phase is OperationPhase.FAILED:
        return replace(volume, omission=operation.error)
    if not operation.is_finished:
        return replace(volume, omission=node_omission(snapshot, volume.node_id))

    (part,) = (part for part in operation.volumes if part.name == volume.name)
    return replace(volume, copy_id=part.new_copy_id, size_bytes=part.size_bytes, omission=part.omission)
