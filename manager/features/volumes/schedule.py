"""Start the backups and repository checks that are due (pure).

policies.py derives policies from labels, and health.py computes when a backup is due. transitions.py advances the
operations and records their results.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.manager.core.isolation import Isolate, no_isolation
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.cluster_state import is_usable, restore_reading_from
from pyswarm.manager.features.volumes.health import DAY_SECONDS, last_success_at, next_backup_at
from pyswarm.manager.features.volumes.operations import (
    comparable_standby,
    new_operation,
    node_refusal,
    start_changes,
    with_comparison,
)
from pyswarm.manager.features.volumes.policies import policy_changes
from pyswarm.manager.features.volumes.preemption import end_default_backups
from pyswarm.manager.features.volumes.sets import volume_set
from pyswarm.manager.store.changes import Change, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.volumes import BackupTarget, ManagedVolume, OperationKind, VolumeOperation

OPERATIONS_PER_NODE_MAX: Final = 2
"""Nothing is scheduled on a node that has this many operations. Users' requests are not limited."""

VERIFY_INTERVAL_SECONDS: Final = 7 * DAY_SECONDS
VERIFY_RETRY_SECONDS: Final = 6 * 3600


RECORDS_PER_PLAN_MAX: Final = 100
"""Keeps a plan within one Raft entry: a record lists all its backups."""


class _Due(NamedTuple):
    """The volumes of one node that are due for a backup or a check, and when the next one will be."""

    backups: Sequence[ManagedVolume]
    verifications: Sequence[ManagedVolume]
    recheck_at: float | None


def plan_schedule(
    snapshot: Snapshot, *, now: float, new_id: Callable[[], str], isolate: Isolate = no_isolation
) -> Plan:
    """Return the changes that are due, and when to check again. Call it again after committing any changes."""
    if not snapshot.count("target") and not snapshot.count("volume"):
        return Plan()

    plan = policy_changes(snapshot, now=now, isolate=isolate)
    if plan.changes:
        return replace(plan, changes=plan.changes[:RECORDS_PER_PLAN_MAX], why="backup policies follow the services")

    for volume in snapshot.all(ManagedVolume):
        if volume.policy.is_default and not volume.policy.target:
            ending = end_default_backups(snapshot, volume.name, volume.node_id, now=now)
            if ending.changes:
                return ending

    by_node: defaultdict[str, list[ManagedVolume]] = defaultdict(list)
    for volume in snapshot.all(ManagedVolume):
        target = snapshot.find(BackupTarget, volume.policy.target)
        has_writable_target = target is not None and not target.is_paused
        if has_writable_target and (volume.cluster is None or is_usable(volume)):
            by_node[volume.node_id].append(volume)

    for node_id, volumes in by_node.items():
        if len(plan.changes) < RECORDS_PER_PLAN_MAX:
            plan += _plan_node(snapshot, node_id, volumes, now, new_id, isolate)
    return plan


def next_verify_at(volume: ManagedVolume) -> float | None:
    """Return when the repository of a volume with a policy is to be checked; None before its first backup."""
    if not last_success_at(volume):
        return None
    if volume.verify_error:
        return volume.verified_at + VERIFY_RETRY_SECONDS
    return max(volume.verified_at, volume.policy_since) + VERIFY_INTERVAL_SECONDS


def _plan_node(
    snapshot: Snapshot,
    node_id: str,
    volumes: Sequence[ManagedVolume],
    now: float,
    new_id: Callable[[], str],
    isolate: Isolate,
) -> Plan:
    """Start a node's due operations. Those that must wait need no timer: whatever unblocks them is a store write."""
    due = _find_due(volumes, now, isolate)
    operations = snapshot.found_by(VolumeOperation, "node", node_id)
    busy_ids = {part.volume_id for operation in operations for part in operation.volumes}
    busy_ids.update(vol.id for vol in volumes if vol.cluster is not None and restore_reading_from(snapshot, vol))

    if node_refusal(snapshot, volumes[0]) is not None:
        failures = tuple(_failed_attempt(snapshot, volume, now) for volume in due.backups if volume.id not in busy_ids)
        return Plan(failures, due.recheck_at, "a node cannot back up its volumes" if failures else "")

    queue = [(OperationKind.BACKUP, volume) for volume in due.backups]
    queue += [(OperationKind.VERIFY, volume) for volume in due.verifications]
    free_slots = OPERATIONS_PER_NODE_MAX - len(operations)
    changes: list[Change] = []
    for kind, volume in queue:
        if free_slots <= 0 or volume.id in busy_ids:
            continue
        with isolate("volume", volume.id, step="backup"):
            is_backup = kind is OperationKind.BACKUP
            group = _backed_up_with(snapshot, volume, volumes, due.backups) if is_backup else [volume]
            if any(vol.id in busy_ids for vol in group):
                continue

            operation = _with_settings(snapshot, new_operation(kind, new_id(), group, now=now), volume)
            changes += start_changes(snapshot, operation, group)
            busy_ids.update(vol.id for vol in group)
            free_slots -= 1
    return Plan(tuple(changes), due.recheck_at, "backups or checks are due" if changes else "")


def _find_due(volumes: Sequence[ManagedVolume], now: float, isolate: Isolate) -> _Due:
    """The longest overdue backup comes first. A volume is not checked while its backup is due."""
    # A time that cannot be computed stays infinite, and so is never due.
    backup_at = {volume.id: inf for volume in volumes}
    verify_at = {volume.id: inf for volume in volumes}
    for volume in volumes:
        with isolate("volume", volume.id, step="backup times"):
            backup_at[volume.id] = next_backup_at(volume)
            if (at := next_verify_at(volume)) is not None:
                verify_at[volume.id] = at

    backups = [volume for volume in volumes if backup_at[volume.id] <= now]
    backups.sort(key=lambda volume: backup_at[volume.id])
    verifications = [volume for volume in volumes if verify_at[volume.id] <= now < backup_at[volume.id]]
    later_times = [at for at in (*backup_at.values(), *verify_at.values()) if now < at < inf]
    return _Due(backups, verifications, min(later_times, default=None))


def _with_settings(snapshot: Snapshot, operation: VolumeOperation, volume: ManagedVolume) -> VolumeOperation:
    """Apply the volume's policy to a new backup or check. A check also compares the standby, if that is up."""
    operation = replace(operation, target=volume.policy.target)
    if operation.kind is OperationKind.BACKUP:
        return replace(operation, is_live=volume.policy.is_live)

    standby_id = comparable_standby(volume)
    return operation if is_lost(snapshot.node(standby_id)) else with_comparison(operation, standby_id)


def _backed_up_with(
    snapshot: Snapshot, volume: ManagedVolume, volumes: Sequence[ManagedVolume], due: Sequence[ManagedVolume]
) -> list[ManagedVolume]:
    """Return the volumes of the set that share this backup. Volumes without a matching policy are never uploaded."""
    policy = volume.policy
    names = set(volume_set(snapshot, volume.name, volume.node_id))
    due_ids = {vol.id for vol in due}
    group = [
        vol
        for vol in volumes
        if vol.name in names
        and (vol.cluster is None) == (volume.cluster is None)
        and (vol.policy.target, vol.policy.is_live) == (policy.target, policy.is_live)
        and (vol.policy.schedule == policy.schedule or vol.id in due_ids)
    ]
    return sorted(group, key=lambda vol: vol.name)


def _failed_attempt(snapshot: Snapshot, volume: ManagedVolume, now: float) -> Change:
    refusal = node_refusal(snapshot, volume)
    assert refusal is not None
    status = replace(volume.status, attempted_at=now, error=f"{refusal.message}. {refusal.remedy}")
    return Update(replace(volume, status=status))
