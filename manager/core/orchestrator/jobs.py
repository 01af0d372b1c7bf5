"""Reconcile jobs: decide which tasks a replicated or global job should create or stop next (pure).

A job runs to completion: a replicated job until each of its `total_completions` slots has a completed task, at most
`max_concurrent` at once; a global job until every matching node has one. Each change of its spec begins a new
iteration, and only that iteration's tasks count. A failed task is retried according to the restart policy ("any" means
on-failure here). A task whose node is lost or drained is run elsewhere at once, which does not count as an attempt.
run_guard.py has the exceptions, and decides how long a run waits for the tasks of earlier ones.
A task that is stopped for a move or a restore of its volumes runs again afterwards, whatever the restart policy.
A run that outlasts its time limit fails, and its tasks are stopped.
A run during which the managers were restored gets no further tasks, because they may have run already.
A one-off job never gets a second task, and is removed when its time is up.
Slots are numbered from 1. Long-running services are handled in reconcile.py.
"""

import math
from collections.abc import Iterable, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.tasks.slot_history import SlotKey, slot_key
from pyswarm.common.rules.tasks.task_ends import was_interrupted
from pyswarm.common.specs.storage.cluster_volumes import has_cluster_mount
from pyswarm.common.values.units import format_duration
from pyswarm.manager.core.health.counts import completed_slots
from pyswarm.manager.core.health.current_tasks import current_tasks
from pyswarm.manager.core.orchestrator.moves.node_conditions import ConditionPolicy
from pyswarm.manager.core.orchestrator.restart import restart_after_exit, restart_after_node_loss
from pyswarm.manager.core.orchestrator.slots import Slot, slots_of
from pyswarm.manager.core.orchestrator.successors import as_successor
from pyswarm.manager.core.orchestrator.updates.pending_revision import with_current_version
from pyswarm.manager.core.scheduler.mounts.holds import has_operations, stopping_hold
from pyswarm.manager.core.tasks.node_support import NodeSupport
from pyswarm.manager.core.tasks.placement import (
    accepts_new_tasks,
    is_drained,
    reason_to_leave,
    satisfies,
)
from pyswarm.manager.core.tasks.run_guard import (
    awaited_node,
    describe_node_wait,
    may_still_run,
    unfinished_earlier_tasks,
)
from pyswarm.manager.core.tasks.transitions import with_desired_state
from pyswarm.manager.store.changes import Change, Create, Delete, NewId, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import JobStatus, Node, Service, Task, TaskStatus
from pyswarm.proto.model.reasons import ReasonCode, StateReason, structured
from pyswarm.proto.model.spec import EndpointSpec
from pyswarm.proto.model.states import JobState, TaskState

ONE_OFF_START_SECONDS = 3600.0
"""A one-off job that has not started within this time is removed: its client may be gone."""

ONE_OFF_KEPT_SECONDS = 86400.0
ONE_OFF_REMOVAL_SECONDS = 60.0
"""How long an ended one-off job stays: for its logs or, with `auto_remove`, for its client to read the result."""


class _TaskRequest(Struct, frozen=True):
    """A slot's request for a task. `not_before` is the earliest start time, or None if there will be no retry."""

    not_before: float | None
    why: str


class RunPlan(Struct, frozen=True):
    """The next changes of one run's tasks, and the run's status after them."""

    changes: tuple[Change, ...]
    status: JobStatus
    recheck_at: float | None
    why: str


def reconcile_job(snapshot: Snapshot, service: Service, *, now: float, new_id: NewId) -> Plan:
    """Return the next changes of one job. Repeated calls on the result converge after a few rounds."""
    tasks = {task.id: task for task in current_tasks(snapshot, service)}
    run = plan_run(snapshot, service, tasks, all_tasks=tasks.values(), now=now, new_id=new_id)
    changes = run.changes
    if run.status != service.job_status:
        changes = (Update(_with_run(service, run.status)), *changes)

    expires_at = _expires_at(service, run.status, tasks.values())
    if expires_at <= now and not changes:
        deletion = Delete("service", service.id, service.version)
        return Plan((deletion,), why=f"one-off job {service.spec.name} has expired")

    recheck_at = run.recheck_at if expires_at == math.inf else min(expires_at, run.recheck_at or expires_at)
    return Plan(changes, recheck_at, run.why if changes else "")


def _with_run(service: Service, status: JobStatus) -> Service:
    """An ended one-off job stays for its logs, but must not keep its service from publishing the same ports."""
    if status.ended_at and service.spec.task_template.one_off is not None:
        service = replace(service, ports=(), spec=replace(service.spec, endpoint_spec=EndpointSpec()))
    return replace(service, job_status=status)


def _expires_at(service: Service, status: JobStatus, tasks: Iterable[Task]) -> float:
    if (one_off := service.spec.task_template.one_off) is None:
        return math.inf
    if status.ended_at:
        return status.ended_at + (ONE_OFF_REMOVAL_SECONDS if one_off.auto_remove else ONE_OFF_KEPT_SECONDS)
    has_started = any(task.state >= TaskState.STARTING for task in tasks)
    return math.inf if has_started else status.started_at + ONE_OFF_START_SECONDS


def plan_run(
    snapshot: Snapshot,
    service: Service,
    tasks: Mapping[str, Task],
    *,
    all_tasks: Iterable[Task],
    now: float,
    new_id: NewId,
) -> RunPlan:
    """Return the changes for the service's current run. Tasks of other runs among `tasks` are shut down.

    `all_tasks` are those of all runs.
    """
    if has_timed_out(service):
        return _plan_timeout(service, tasks, service.job_status)

    earlier = unfinished_earlier_tasks(snapshot, service, all_tasks)
    plan = _plan_slots(snapshot, service, tasks, earlier, now, new_id)
    limit_seconds = service.spec.time_limit_seconds
    if not limit_seconds or plan.status.state is not JobState.RUNNING:
        return plan

    deadline = plan.status.started_at + limit_seconds
    if now < deadline:
        return replace(plan, recheck_at=min(deadline, plan.recheck_at or deadline))
    failed = replace(plan.status, state=JobState.FAILED, ended_at=now, message=str(timeout_reason(service)))
    return _plan_timeout(service, tasks, failed)


def has_timed_out(service: Service) -> bool:
    """Whether the current run has failed after its time limit. It gets no further tasks."""
    run, limit_seconds = service.job_status, service.spec.time_limit_seconds
    return run.state is JobState.FAILED and limit_seconds > 0 and run.ended_at >= run.started_at + limit_seconds


def timeout_reason(service: Service) -> StateReason:
    return ReasonCode.TIME_LIMIT.of(limit=format_duration(service.spec.time_limit_seconds))


def _plan_timeout(service: Service, tasks: Mapping[str, Task], status: JobStatus) -> RunPlan:
    reason = timeout_reason(service)
    changes = tuple(
        Update(with_desired_state(task, TaskState.SHUTDOWN, str(reason), reason))
        for _, task in sorted(tasks.items())
        if task.is_wanted and task.state is not TaskState.COMPLETE
    )
    return RunPlan(changes, status, None, f"job {service.spec.name}, run {status.iteration}: {reason}")


def _plan_slots(
    snapshot: Snapshot, service: Service, tasks: Mapping[str, Task], earlier: Sequence[Task], now: float, new_id: NewId
) -> RunPlan:
    # Stop the tasks that have ended or may not stay.
    conditions = ConditionPolicy(snapshot, service, now=now)
    reconciled = {id: _reconciled_task(snapshot, service, task, conditions) for id, task in tasks.items()}
    changes: list[Change] = [Update(task) for id, task in sorted(reconciled.items()) if task != tasks[id]]
    recheck_times = [] if conditions.recheck_at is None else [conditions.recheck_at]

    # Give the empty slots new tasks, as far as their delays and the concurrency allow.
    slots = _slots_of_iteration(service, reconciled.values())
    requests = _task_requests(snapshot, service, slots, now)
    start_times = {key: request.not_before for key, request in requests.items() if request.not_before is not None}
    due = _without_occupied(service, [key for key, at in start_times.items() if at <= now], earlier)
    recheck_times += [at for at in start_times.values() if at > now]
    for key in due[: _free_concurrency(snapshot, service, slots)]:
        task = _new_task(service, key, new_id(), requests[key].why, now)
        predecessors = slots[key].tasks if key in slots else ()
        changes.append(Create(as_successor(snapshot, service, task, predecessors)))

    # The run ends when each of its slots is complete or given up.
    incomplete = [requests.get(key) for key in _open_slots(snapshot, service, slots)]
    if not slots and not incomplete and _is_unsupported(snapshot, service):
        incomplete.append(_TaskRequest(not_before=None, why="no node has the platform and features that the job needs"))
    status = _status(service, incomplete, now)
    if status.is_active:
        status = replace(status, message=describe_node_wait(snapshot, service, (*earlier, *tasks.values())))

    why = f"job {service.spec.name}, run {status.iteration}: {_summary(slots, requests)}"
    return RunPlan(tuple(changes), status, min(recheck_times, default=None), why)


def _without_occupied(service: Service, keys: list[SlotKey], earlier: Sequence[Task]) -> list[SlotKey]:
    """Leave out the slots that wait for tasks of `earlier` runs: in a global job, only those on the same nodes."""
    if not service.spec.mode.is_per_node:
        return [] if earlier else keys
    occupied = {slot_key(service, task) for task in earlier}
    return [key for key in keys if key not in occupied]


def _reconciled_task(snapshot: Snapshot, service: Service, task: Task, conditions: ConditionPolicy) -> Task:
    """Return the task with its new desired state: shut down if it is of an earlier run or may not stay on its node."""
    is_surplus = task.job_iteration != service.job_status.iteration or not _is_wanted_slot(service, task)
    if is_surplus:
        return with_desired_state(task, TaskState.SHUTDOWN, f"run {service.job_status.iteration} of the job has begun")
    if not task.is_wanted or task.state is TaskState.COMPLETE:
        return task
    if task.state.is_terminal:
        return with_desired_state(task, TaskState.SHUTDOWN, "it has ended")
    if awaited_node(snapshot, service, task) is not None:
        return task

    may_be_held = has_operations(snapshot) or has_cluster_mount(service.spec.task_template)
    if may_be_held and (hold := stopping_hold(snapshot, task)):
        return with_desired_state(task, TaskState.SHUTDOWN, str(hold.stop_reason), hold.stop_reason)

    task = with_current_version(snapshot, service, task)
    revision = snapshot.revision_of(task)
    template = revision.task_template if revision is not None else service.spec.task_template
    if reason := reason_to_leave(task, snapshot.node(task.node_id), template.placement):
        return with_desired_state(task, TaskState.SHUTDOWN, str(reason), structured(reason))
    return conditions.withdrawn(task) or task


def _is_wanted_slot(service: Service, task: Task) -> bool:
    job = service.spec.mode.replicated_job
    return job is None or 1 <= task.slot <= job.total_completions


def _slots_of_iteration(service: Service, tasks: Iterable[Task]) -> Mapping[SlotKey, Slot]:
    return slots_of(service, [t for t in tasks if t.job_iteration == service.job_status.iteration])


def _task_requests(
    snapshot: Snapshot, service: Service, slots: Mapping[SlotKey, Slot], now: float
) -> Mapping[SlotKey, _TaskRequest]:
    """Return the request of each slot, unless it is complete, has a live task, or has one that is still stopping."""
    return {
        key: _task_request(service, slots.get(key), now)
        for key in _open_slots(snapshot, service, slots)
        if key not in slots or not _is_busy(snapshot, service, slots[key])
    }


def _is_busy(snapshot: Snapshot, service: Service, slot: Slot) -> bool:
    return bool(slot.live) or any(may_still_run(snapshot, service, task) for task in slot.tasks)


def _open_slots(snapshot: Snapshot, service: Service, slots: Mapping[SlotKey, Slot]) -> list[SlotKey]:
    done = completed_slots(service, (task for slot in slots.values() for task in slot.tasks))
    # A paused node gets no task, but keeps the one it has.
    busy = [key for key, slot in slots.items() if slot.live]
    return [key for key in dict.fromkeys((*_all_slots(snapshot, service), *busy)) if key not in done]


def _all_slots(snapshot: Snapshot, service: Service) -> list[SlotKey]:
    job = service.spec.mode.replicated_job
    if job is not None:
        return list(range(1, job.total_completions + 1))
    supports = NodeSupport(snapshot, service)
    return sorted(node.id for node in snapshot.nodes() if _may_run(service, node) and supports(node))


def _is_unsupported(snapshot: Snapshot, service: Service) -> bool:
    """Whether a global job's run must fail for lack of a node. A completed run stays complete if its nodes leave."""
    if service.spec.mode.global_job is None or service.job_status.state is JobState.COMPLETE:
        return False
    return NodeSupport(snapshot, service).rejects_all_nodes


def _may_run(service: Service, node: Node) -> bool:
    may_start = accepts_new_tasks(node)
    return may_start and not is_drained(node) and satisfies(node, service.spec.task_template.placement.constraints)


def _task_request(service: Service, slot: Slot | None, now: float) -> _TaskRequest:
    if service.job_status.is_restored:
        return _TaskRequest(None, "its outcome is unknown, because the managers were restored from an older state")
    if slot is None:
        return _TaskRequest(now, "a task to complete")
    policy = service.spec.task_template.restart_policy
    newest = slot.newest
    if service.spec.task_template.one_off is not None:
        return _TaskRequest(None, f"task {newest.id} has ended, and a one-off job is not retried")
    if was_interrupted(newest):
        return _TaskRequest(now, newest.stop_why)
    if newest.state.is_failure:
        decision = restart_after_exit(service, newest, now=now)
    else:
        # It was stopped, or its outcome is unknown because its node is lost. Neither counts as a failure.
        decision = restart_after_node_loss(policy, now=now, why=f"task {newest.id} could not finish where it was")
    return _TaskRequest(decision.start_after, decision.why)


def _free_concurrency(snapshot: Snapshot, service: Service, slots: Mapping[SlotKey, Slot]) -> int | None:
    """Return how many tasks may be added now, counting those that are still stopping; None for no limit."""
    job = service.spec.mode.replicated_job
    if job is None or job.max_concurrent == 0:
        return None
    active = sum(1 for slot in slots.values() if _is_busy(snapshot, service, slot))
    return max(0, job.max_concurrent - active)


def _new_task(service: Service, key: SlotKey, id: str, why: str, now: float) -> Task:
    return Task(
        id=id,
        created_at=now,
        service_id=service.id,
        slot=0 if isinstance(key, str) else key,
        node_id=key if isinstance(key, str) else "",
        spec_version=service.spec_version,
        status=TaskStatus(state=TaskState.PENDING, timestamp=now, message="waiting for a node"),
        desired_state=TaskState.COMPLETE,
        job_iteration=service.job_status.iteration,
        why=why,
    )


def _status(service: Service, incomplete: Sequence[_TaskRequest | None], now: float) -> JobStatus:
    """Return the run's status. `incomplete` has the request of each incomplete slot, None while the slot is busy."""
    status = service.job_status
    started = status.started_at or now
    abandoned = [request for request in incomplete if request is not None and request.not_before is None]
    has_work_left = len(abandoned) < len(incomplete)
    if has_work_left:
        if status.ended_at and service.spec.time_limit_seconds:
            started = now  # a global job runs again for a node that has joined
        return replace(status, state=JobState.RUNNING, started_at=started, ended_at=0.0, message="")

    state = JobState.FAILED if abandoned else JobState.COMPLETE
    message = abandoned[0].why if abandoned else "job complete"
    if (status.state, status.message) == (state, message):
        return status
    # A global job that has completed still runs on the nodes that join.
    is_restored = status.is_restored and state is JobState.FAILED
    return replace(status, state=state, started_at=started, ended_at=now, message=message, is_restored=is_restored)


def _summary(slots: Mapping[SlotKey, Slot], requests: Mapping[SlotKey, _TaskRequest]) -> str:
    live = sum(1 for slot in slots.values() if slot.live)
    reasons = list(dict.fromkeys(request.why for request in requests.values()))
    return "; ".join([f"{live} active", *reasons[:3]])
