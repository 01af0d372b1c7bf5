"""Let the scheduled backups that nobody has asked for give way to users' requests (pure).

They end without an error on their volumes, so they stay due and start again once the volumes are idle.
"""

from collections.abc import Callable

from msgspec.structs import replace

from pyswarm.manager.features.volumes.jobs import MANUAL_BACKUP
from pyswarm.manager.features.volumes.phases import enter, records_of
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.volumes import ManagedVolume, OperationKind, OperationPhase, VolumeOperation

_ERROR = "it gave way to another operation, or is no longer needed"


def preempting(snapshot: Snapshot, volume: ManagedVolume, decide: Callable[[Snapshot], Plan], *, now: float) -> Plan:
    """Decide as if those of a volume had ended, and end them in the same write. A refused request ends none."""
    ending = end_default_backups(snapshot, volume.name, volume.node_id, now=now)
    return decide(with_plan(snapshot, ending)) + ending


def end_default_backups(snapshot: Snapshot, name: str, node_id: str, *, now: float) -> Plan:
    plan = Plan()
    for operation in snapshot.found_by(VolumeOperation, "volume", name):
        is_scheduled = operation.kind is OperationKind.BACKUP and operation.reason != MANUAL_BACKUP
        is_default = all(record.policy.is_default for _, record in records_of(snapshot, operation))
        if is_scheduled and is_default and operation.source_node_id == node_id:
            plan += enter(replace(operation, error=_ERROR), OperationPhase.FAILED, now=now)
    return plan


def with_plan(snapshot: Snapshot, plan: Plan) -> Snapshot:
    return snapshot.with_changes(plan.changes, version=snapshot.version + 1) if plan.changes else snapshot
