"""Advance volume operations as time passes and tasks and nodes change; also cancel and prune them (pure).

results.py applies what nodes report, and phases.py builds the writes.
"""

from collections.abc import Callable, Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.core.tasks.conditions import cannot_have_started
from pyswarm.manager.core.tasks.names import name_of_node, node_reference
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.cluster_state import (
    cluster_of,
    has_failed_primary,
    has_hung_disk,
    is_cluster_operation,
    may_fail_over,
)
from pyswarm.manager.core.volumes.copies import write_after_cleanup
from pyswarm.manager.features.volumes.jobs import can_run_jobs, target_problem
from pyswarm.manager.features.volumes.phases import commit, enter, fail, is_restore_as_new, records_of
from pyswarm.manager.features.volumes.sets import tasks_using
from pyswarm.manager.store.changes import Delete, Plan, Update
from pyswarm.manager.store.kinds import YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.volumes import (
    CopyState,
    JobRetry,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    VolumeOperation,
)

DOWN_GRACE_SECONDS: Final = 30.0
"""How long a node may be down before its operations fail. An agent's restart takes much less."""

REVERT_SECONDS_MAX: Final = 60.0
"""How long a failed move keeps its tasks stopped while it waits for the source node to unseal the volume."""

RETRY_SECONDS_MAX: Final = 300.0
FINISHED_SECONDS: Final = 3600.0
FINISHED_MAX: Final = 1000
"""How long, and how many, finished operations are kept so that clients can read the outcome."""

TASK_POLL_SECONDS: Final = 0.1
"""The polling interval while tasks stop. Polling one node's tasks costs less than watching all tasks."""

HANDOVER_POLL_SECONDS: Final = 0.02
HANDOVER_SECONDS: Final = 3.0
"""The tasks of a cluster volume are polled faster at first, because the delay is a large part of a move's pause."""

_READ_ONLY_KINDS: Final = (OperationKind.BACKUP, OperationKind.VERIFY, OperationKind.SNAPSHOT)


def advance(snapshot: Snapshot, operation_id: str, *, leading_since: float, now: float) -> Plan:
    """Return the operation's next step, if it does not have to wait for the result of a job.

    Time before `leading_since` does not count against a node, which had no leader to report to.
    """
    operation = snapshot.find(VolumeOperation, operation_id)
    if operation is None or operation.is_finished:
        return Plan()
    if operation.phase is OperationPhase.REVERTING:
        return _finish_revert(snapshot, operation, now)
    if operation.phase is OperationPhase.ACTIVATING:
        return _await_activation(snapshot, operation, now)

    if problem := target_problem(snapshot, operation) or _cluster_problem(snapshot, operation):
        return fail(snapshot, operation, *problem, now=now)

    waiting = Plan()
    for node_id in _required_nodes(operation):
        deadline = _node_deadline(snapshot, node_id, leading_since, now)
        is_down_too_long = deadline is not None and deadline <= now
        if is_down_too_long and _outwaits_node(snapshot, operation):
            return Plan()
        if is_down_too_long or not can_run_jobs(snapshot, node_id):
            return fail(snapshot, operation, *_node_problem(snapshot, node_id), now=now)
        waiting += Plan(recheck_at=deadline)

    are_nodes_up = waiting.recheck_at is None
    if operation.phase is OperationPhase.STOPPING and are_nodes_up:
        return _finish_stopping(snapshot, operation, leading_since, now)
    return waiting


def cancel(snapshot: Snapshot, operation: VolumeOperation, *, now: float) -> Plan:
    """Cancel an operation. After the commit, that is possible only if the destination is down or fails to activate.

    Raises FailedPrecondition otherwise, or if the operation has succeeded. Cancelling it again changes nothing.
    """
    subject = f"the {operation.kind.name.lower()} of volume {', '.join(part.name for part in operation.volumes)}"
    if operation.phase is OperationPhase.SUCCEEDED:
        raise FailedPrecondition(f"cannot cancel {subject}: it has already succeeded")
    if operation.phase in (OperationPhase.REVERTING, OperationPhase.FAILED):
        return Plan()

    is_committed = operation.phase is OperationPhase.ACTIVATING
    is_stuck = operation.retry.error or is_lost(snapshot.node(operation.destination_node_id))
    if is_committed and not is_stuck:
        node = name_of_node(snapshot, operation.destination_node_id)
        raise FailedPrecondition(
            f"cannot cancel {subject}: it is committed, and node {node} is activating the new copy",
            remedy="Wait for it to finish. The previous data is kept: see `pyswarm volume history`.",
        )

    is_set_in_place = len(operation.volumes) > 1 and operation.source_node_id == operation.destination_node_id
    if is_committed and is_set_in_place and not is_cluster_operation(snapshot, operation):
        node = name_of_node(snapshot, operation.destination_node_id)
        raise FailedPrecondition(
            f"cannot cancel {subject}: node {node} may have switched only some of the volumes",
            remedy="Repair the node, which then finishes the restore. If it is lost, remove it with `pyswarm node rm`.",
        )
    return fail(snapshot, operation, f"{subject} was cancelled", "", now=now)


def plan_takeover(snapshot: Snapshot, node_id: str, decide: Callable[[Snapshot], Plan], *, now: float) -> Plan:
    """Plan a restore or a failover of a node's volumes.

    If the node is lost or its disk hangs, its backups, verifications and snapshots are failed in the same plan.
    `decide` must return only the changes of `start_changes`: a new operation and its unchanged volume records.
    """
    is_stuck = is_lost(snapshot.node(node_id)) or has_hung_disk(snapshot, node_id)
    if not is_stuck:
        return decide(snapshot)

    failures = Plan()
    for operation in snapshot.found_by(VolumeOperation, "node", node_id):
        can_give_way = operation.kind in _READ_ONLY_KINDS or (
            operation.point is not None and operation.phase is OperationPhase.FETCHING
        )
        if can_give_way and operation.source_node_id == node_id:
            failures += fail(snapshot, operation, *_node_problem(snapshot, node_id), now=now)
    if not failures.changes:
        return decide(snapshot)

    plan = decide(snapshot.with_changes(failures.changes, version=snapshot.version + 1))
    # `decide` writes the volume records unchanged, so the writes of the failures take their place.
    failed_ids = {change.object.id for change in failures.changes if isinstance(change, Update)}
    changes = [change for change in plan.changes if not (isinstance(change, Update) and change.object.id in failed_ids)]
    return replace(plan, changes=(*changes, *failures.changes))


def clean_up_volume(snapshot: Snapshot, volume_id: str, *, now: float) -> Plan:
    """Assign failed cleanup jobs again when they are due, and drop discarded copies on removed nodes.

    Other copies on removed nodes stay listed until the user discards them: the machine may still have the data.
    """
    volume = snapshot.find(ManagedVolume, volume_id)
    if volume is None:
        return Plan()
    copies = tuple(
        replace(copy, retry=clear_elapsed_delay(copy.retry, now))
        for copy in volume.copies
        if copy.state is not CopyState.DISCARDING or snapshot.node(copy.node_id) is not None
    )
    cleaned = replace(volume, copies=copies, unseal_retry=clear_elapsed_delay(volume.unseal_retry, now))
    if cleaned != volume:
        return Plan((write_after_cleanup(snapshot, cleaned),), why=f"cleanup of volume {volume.name}")
    retries = [volume.unseal_retry, *[copy.retry for copy in copies]]
    return Plan(recheck_at=min((retry.not_before for retry in retries if retry.not_before), default=None))


def prune_operations(snapshot: Snapshot, *, now: float) -> Plan:
    finished = [operation for operation in snapshot.all(VolumeOperation) if operation.is_finished]
    finished.sort(key=lambda operation: operation.phase_since, reverse=True)
    retained = [operation for operation in finished[:FINISHED_MAX] if operation.phase_since + FINISHED_SECONDS > now]
    expired = finished[len(retained) :]

    deletions = tuple(Delete("operation", operation.id) for operation in expired[-FINISHED_MAX:])
    recheck_at = retained[-1].phase_since + FINISHED_SECONDS if retained else None
    return Plan(deletions, recheck_at, "finished volume operations have expired" if deletions else "")


def unfinished_operations(snapshot: Snapshot) -> tuple[VolumeOperation, ...]:
    return snapshot.found_by(VolumeOperation, "running", YES)


def destination_conflict(snapshot: Snapshot, operation: VolumeOperation) -> tuple[str, str] | None:
    """Return the error and the remedy if a volume's name is not free on the destination. Checked before the commit.

    A RETIRE job retires whichever volume has the name on its node, so the name must not be reused until it has run.
    """
    if is_cluster_operation(snapshot, operation):
        return _cluster_problem(snapshot, operation)  # a pool's copies are addressed by id, so names cannot collide
    node_id = operation.destination_node_id
    node = node_reference(snapshot, node_id)
    for volume in operation.volumes:
        for record in snapshot.found_by(ManagedVolume, "volume", volume.name):
            if record.id != volume.volume_id and record.node_id == node_id:
                return (
                    f"node {node} has another volume named {volume.name}, with its own backups or copies",
                    f"Choose another node, or run `pyswarm volume forget {volume.name} --node {node}`.",
                )
            if any(copy.node_id == node_id and copy.state is CopyState.RETIRING for copy in record.copies):
                return (
                    f"node {node} has yet to take its earlier copy of volume {volume.name} out of use",
                    f"Try again when it has saved that copy, which `pyswarm volume history {volume.name}` shows.",
                )
    return None


def _cluster_problem(snapshot: Snapshot, operation: VolumeOperation) -> tuple[str, str] | None:
    """Return the error and the remedy if the state of its cluster volumes no longer allows the operation."""
    records = [record for _, record in records_of(snapshot, operation)]
    resolves_conflict = operation.kind in (OperationKind.RESTORE, OperationKind.FAILOVER)
    for record in records:
        if record.cluster is not None and record.cluster.conflict and not resolves_conflict:
            remedy = f"Choose the data to continue from with `pyswarm volume restore {record.name} ID`."
            return f"volume {record.name} is in conflict: {record.cluster.conflict}", remedy
        if operation.is_switchover and (problem := _switchover_problem(snapshot, operation, record)):
            return problem

    if operation.kind is OperationKind.FAILOVER and not any(may_fail_over(snapshot, vol) for vol in records):
        return f"node {records[0].node_name} is back", "The volume continues there, and no writes are lost."
    return None


def _switchover_problem(
    snapshot: Snapshot, operation: VolumeOperation, volume: ManagedVolume
) -> tuple[str, str] | None:
    """Return the error and the remedy if the two nodes of the volume's device can no longer swap roles."""
    device = cluster_of(volume).device
    if device is None:
        return None
    if operation.kind is OperationKind.MOVE and has_failed_primary(snapshot, volume):  # make way for a failover
        return f"volume {volume.name} has failed on node {volume.node_name}", "See `pyswarm volume ls --cluster`."

    is_in_sync = device.is_in_sync and device.standby_node_id == operation.destination_node_id
    if not is_in_sync and not operation.awaits_standby:
        return f"the standby of volume {volume.name} is no longer in sync", "Try again when it has caught up."
    return None


def _required_nodes(operation: VolumeOperation) -> Iterator[str]:
    if operation.kind not in (OperationKind.RESTORE, OperationKind.FAILOVER):
        yield operation.source_node_id
    if operation.destination_node_id and operation.phase is not OperationPhase.RUNNING:
        yield operation.destination_node_id
    if operation.copy_node_id and operation.phase is OperationPhase.FETCHING:
        yield operation.copy_node_id


def _outwaits_node(snapshot: Snapshot, operation: VolumeOperation) -> bool:
    """The old version must not start on converted data when the node is back. Only a standby is a way around it."""
    records = [record for _, record in records_of(snapshot, operation)]
    has_standby = any(record.cluster is not None and record.cluster.standby_node_id for record in records)
    has_copy = operation.is_ready or operation.kind is OperationKind.RESTORE
    return (
        operation.guards_conversion
        and has_copy
        and not has_standby
        and can_run_jobs(snapshot, operation.source_node_id)
    )


def _node_deadline(snapshot: Snapshot, node_id: str, leading_since: float, now: float) -> float | None:
    """Return when operations stop waiting for a node that is down or removed; None if it is up."""
    node = snapshot.node(node_id)
    if node is None:
        return now
    if not is_lost(node):
        return None
    # A time in the future comes from a clock that has since been set back.
    down_since = node.status.changed_at if node.status.changed_at <= now else leading_since
    return max(down_since, leading_since) + DOWN_GRACE_SECONDS


def _node_problem(snapshot: Snapshot, node_id: str) -> tuple[str, str]:
    node, subject = snapshot.node(node_id), f"node {name_of_node(snapshot, node_id)}"
    if node is None:
        return f"{subject} was removed", "See where the volume is with `pyswarm volume ls --nodes`."
    if is_lost(node):
        return f"{subject} is down", "Try again when `pyswarm node ls` shows it as ready."
    if has_hung_disk(snapshot, node_id):
        return f"the disk of {subject} does not respond", "Check `dmesg` on that node, then try again."
    return f"{subject} cannot run volume jobs", "Use a node that has pyswarm's own runtime."


def _finish_stopping(snapshot: Snapshot, operation: VolumeOperation, leading_since: float, now: float) -> Plan:
    if conflict := destination_conflict(snapshot, operation):
        return fail(snapshot, operation, *conflict, now=now)
    if operation.is_switchover and operation.kind is OperationKind.FAILOVER:
        return commit(snapshot, operation, now=now)  # the standby fences the old tasks, which may be unable to stop

    if _awaits_tasks(snapshot, operation, leading_since, now):
        is_urgent = now < operation.phase_since + HANDOVER_SECONDS and is_cluster_operation(snapshot, operation)
        return Plan(recheck_at=now + (HANDOVER_POLL_SECONDS if is_urgent else TASK_POLL_SECONDS))

    if operation.kind is OperationKind.CREATE:
        return enter(operation, OperationPhase.COPYING, now=now)
    if operation.kind is OperationKind.MOVE:
        return _start_sealing(snapshot, operation, now)
    return commit(snapshot, operation, now=now)


def _awaits_tasks(snapshot: Snapshot, operation: VolumeOperation, leading_since: float, now: float) -> bool:
    """Whether a task that may be using the volumes has yet to end, on a node that the operation waits for."""
    names = [volume.name for volume in operation.volumes]
    for node_id in sorted({operation.source_node_id, operation.destination_node_id}):
        # A restore waits for a lost source only until its deadline, and a failover not at all. What the tasks there
        # still write ends up in the retained copy.
        deadline = _node_deadline(snapshot, node_id, leading_since, now)
        is_given_up = deadline is not None and (deadline <= now or operation.kind is OperationKind.FAILOVER)
        if is_given_up:
            continue

        node = snapshot.node(node_id)
        if not all(cannot_have_started(task, node) for task in tasks_using(snapshot, names, node_id)):
            return True
    return False


def _start_sealing(snapshot: Snapshot, operation: VolumeOperation, now: float) -> Plan:
    # `sealed_by` holds only one operation id. If this move overwrote it and then failed before its own SEAL job ran,
    # the volume would stay sealed forever, so wait until it has been unsealed.
    sealed = next((record for _, record in records_of(snapshot, operation) if record.sealed_by), None)
    if sealed is None:
        return enter(operation, OperationPhase.SEALING, now=now)
    if not sealed.unseal_retry.error:
        return Plan()
    error = f"node {sealed.node_name} cannot unseal volume {sealed.name} after an earlier move"
    return fail(snapshot, operation, f"{error}: {sealed.unseal_retry.error}", "Fix that, then try again.", now=now)


def _await_activation(snapshot: Snapshot, operation: VolumeOperation, now: float) -> Plan:
    node_id = operation.destination_node_id
    if operation.retry.error and _restores_new_volume(snapshot, operation):
        return fail(snapshot, operation, operation.error, operation.remedy, now=now)
    if operation.is_switchover and (problem := _reason_to_swap_back(snapshot, operation)):
        return fail(snapshot, operation, *problem, now=now)
    if not can_run_jobs(snapshot, node_id):
        return fail(snapshot, operation, *_node_problem(snapshot, node_id), now=now)

    if (retry := clear_elapsed_delay(operation.retry, now)) != operation.retry:
        return Plan((Update(replace(operation, retry=retry)),), why="retrying the activation of a volume")
    return Plan(recheck_at=retry.not_before or None)


def _restores_new_volume(snapshot: Snapshot, operation: VolumeOperation) -> bool:
    """Whether this is `restore --as NEW`, of a volume of either driver."""
    return is_restore_as_new(snapshot, operation) or bool(operation.volumes[0].source_volume_id)


def _reason_to_swap_back(snapshot: Snapshot, operation: VolumeOperation) -> tuple[str, str] | None:
    """Return the error and the remedy if a committed switchover cannot finish, and its source is no worse.

    No task has written on the destination yet, unless the managers were restored, so the source has every write.
    A destination that has the permission to write alone finishes by itself when it is back, even after a restart.
    """
    devices = [device for _, record in records_of(snapshot, operation) if (device := cluster_of(record).device)]
    if any(device.is_unconfirmed for device in devices):
        return None
    if is_lost(snapshot.node(operation.source_node_id)) and not any(device.is_in_sync for device in devices):
        return None
    if operation.retry.error:
        return operation.error, operation.remedy
    node_id = operation.destination_node_id
    return _node_problem(snapshot, node_id) if is_lost(snapshot.node(node_id)) else None


def _finish_revert(snapshot: Snapshot, operation: VolumeOperation, now: float) -> Plan:
    is_sealed = any(record.sealed_by for _, record in records_of(snapshot, operation))
    may_still_wait = abs(now - operation.phase_since) < REVERT_SECONDS_MAX
    if is_sealed and may_still_wait and not is_lost(snapshot.node(operation.source_node_id)):
        return Plan(recheck_at=operation.phase_since + REVERT_SECONDS_MAX)
    return enter(operation, OperationPhase.FAILED, now=now)


def clear_elapsed_delay(retry: JobRetry, now: float) -> JobRetry:
    """Clear the delay when it is over, or when it is so long that the clock must have been set back."""
    if retry.not_before and not now < retry.not_before <= now + RETRY_SECONDS_MAX:
        return replace(retry, not_before=0.0)
    return retry
