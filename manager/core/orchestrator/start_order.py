"""Start order (`depends_on`): hold back a service's first tasks until its dependencies are ready (pure).

Such a service is created with a `hold`. While that lasts, its tasks are created normally but stay NEW, with the reason,
so the scheduler does not see them. Once all dependencies are ready they become PENDING and the hold is removed
permanently: a service that has started is unaffected when another is restarted, scaled to 0 or updated, and after a
power failure all services come back at once. The hold is stored, so that the order outlives the deploying client and
the leader. A service that was stopped is held again when it is started (stopping.py).
"""

from collections.abc import Iterable, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.tasks.restart_tracker import tracker_of
from pyswarm.manager.core.health.counts import service_counts
from pyswarm.manager.core.health.current_tasks import current_tasks
from pyswarm.manager.core.orchestrator.restart import restart_after_exit
from pyswarm.manager.core.orchestrator.slots import Slot, slots_of
from pyswarm.manager.store.changes import Change, Create, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Hold, Service, Task, TaskStatus
from pyswarm.proto.model.spec import Dependency
from pyswarm.proto.model.states import JobState, StartCondition, TaskState

_CONDITION_TEXT: Mapping[StartCondition, str] = {
    StartCondition.UNSET: "has started",
    StartCondition.STARTED: "has started",
    StartCondition.HEALTHY: "is healthy",
    StartCondition.COMPLETED: "has completed",
}


def apply_start_order(snapshot: Snapshot, service: Service, plan: Plan, *, now: float) -> Plan:
    """Return a service's plan with its tasks held back or released, depending on its dependencies."""
    if service.hold is None:
        return plan

    # A partly released service is released entirely, whatever has happened to its dependencies meanwhile.
    tasks = snapshot.tasks_of_service(service.id)
    has_begun = any(task.is_live and task.state is not TaskState.NEW for task in tasks)
    hold = None if has_begun else hold_of(snapshot, service)
    if hold is None:
        status = TaskStatus(TaskState.PENDING, now, "waiting for a node")
    else:
        status = TaskStatus(TaskState.NEW, now, "waiting for other services", hold.why)

    # The tasks that the plan writes get that status, and so do the other held ones.
    changes = [_with_status(change, status) for change in plan.changes]
    written_ids = {change.object.id for change in changes if isinstance(change, Create | Update)}
    held = [task for task in tasks if _is_held(task)]
    for task in held:
        if task.id not in written_ids and not _is_same_status(task.status, status):
            changes.append(Update(replace(task, status=status)))

    # Remove the hold only after all tasks are released, so that a leader change in between leaves none held.
    is_releasing = hold is None and bool(held)
    if is_releasing:
        return replace(plan, changes=tuple(changes), why="; ".join(filter(None, (plan.why, "it may start"))))
    return replace(plan, changes=_with_hold(service, hold, changes))


def hold_of(snapshot: Snapshot, service: Service) -> Hold | None:
    """Return why a service may not start yet; None when all its dependencies are ready."""
    awaited: list[Dependency] = []
    problems: list[_UnmetDependency] = []
    for dependency in service.spec.depends_on:
        unmet = _check_dependency(snapshot, dependency)
        if unmet is None:
            continue
        if unmet.problem and dependency.is_optional:
            continue  # it is awaited only while it may become ready by itself
        awaited.append(dependency)
        if unmet.problem:
            problems.append(unmet)
    if not awaited:
        return None

    clauses = [f"waits until {describe_dependencies(awaited)}", *(unmet.problem for unmet in problems)]
    remedies = dict.fromkeys(unmet.remedy for unmet in problems)
    return Hold("; ".join(clauses), " ".join(remedies))


def describe_dependencies(dependencies: Iterable[Dependency]) -> str:
    """Describe the dependencies that a service waits for; "" if it starts immediately."""
    return " and ".join(f"{dep.service} {_CONDITION_TEXT[dep.condition]}" for dep in dependencies)


class _UnmetDependency(Struct, frozen=True):
    """A dependency that is not ready yet. With a `problem`, it will not become ready by itself."""

    problem: str = ""
    remedy: str = ""


def _check_dependency(snapshot: Snapshot, dependency: Dependency) -> _UnmetDependency | None:
    """Return None if the dependency is ready."""
    name = dependency.service
    other = snapshot.service_by_name(name)
    if other is None:
        return _UnmetDependency(f"there is no service {name}", f"Deploy {name}, or take it out of depends_on.")
    if other.is_stopped:
        return _check_stopped_dependency(snapshot, other, dependency.condition)
    if other.spec.mode.is_job:
        return _check_job_dependency(snapshot, other, dependency.condition)

    desired = service_counts(snapshot, other).desired
    if not desired and other.spec.mode.replicated is not None:
        return _UnmetDependency(f"{name} has 0 replicas", f"Give it some: `pyswarm service scale {name}=1`.")

    slots = slots_of(other, snapshot.tasks_of_service(other.id)).values()
    ready = sum(_meets_condition(slot, dependency.condition) for slot in slots)
    if desired and ready >= desired:
        return None

    for slot in slots:
        if reason := _no_restart_reason(other, slot, dependency.condition):
            return _UnmetDependency(f"{name} was given up: {reason}", _restart_remedy(name))
    return _UnmetDependency()


def _check_stopped_dependency(snapshot: Snapshot, other: Service, condition: StartCondition) -> _UnmetDependency | None:
    """The user has chosen to run without it, as with `up --no-deps`. But an interrupted migration is no success."""
    tasks = (task for task in current_tasks(snapshot, other) if task.spec_version == other.spec_version)
    has_completed = (
        other.job_status.state is JobState.COMPLETE if other.spec.mode.is_job else any(map(_has_completed, tasks))
    )
    if condition is not StartCondition.COMPLETED or has_completed:
        return None
    return _UnmetDependency(f"{other.spec.name} was stopped before that", _restart_remedy(other.spec.name))


def _check_job_dependency(snapshot: Snapshot, job: Service, condition: StartCondition) -> _UnmetDependency | None:
    status = job.job_status
    if status.state is JobState.COMPLETE:
        return None
    if status.state is JobState.FAILED:
        return _UnmetDependency(f"{job.spec.name} failed: {status.message}", _restart_remedy(job.spec.name))
    if condition is not StartCondition.COMPLETED:
        tasks = [t for t in current_tasks(snapshot, job) if t.job_iteration == status.iteration]
        if any(_has_reached(task, condition) for task in tasks):
            return None
    return _UnmetDependency()


def _restart_remedy(name: str) -> str:
    return f"Read `pyswarm service logs {name}`, fix it, and start again: `pyswarm service update --force {name}`."


def _meets_condition(slot: Slot, condition: StartCondition) -> bool:
    if condition is StartCondition.COMPLETED:
        return any(map(_has_completed, slot.tasks))
    return any(_has_reached(task, condition) for task in slot.live or (slot.newest,))


def _has_completed(task: Task) -> bool:
    """Whether the task, or an earlier one of its version and slot, has exited with status 0."""
    return task.state is TaskState.COMPLETE or tracker_of(task).has_completed


def _has_reached(task: Task, condition: StartCondition) -> bool:
    """A task with a health check is RUNNING once that has passed. A completed task counts as having reached it."""
    minimum = TaskState.RUNNING if condition is StartCondition.HEALTHY else TaskState.STARTING
    return minimum <= task.state <= TaskState.COMPLETE


def _no_restart_reason(service: Service, slot: Slot, condition: StartCondition) -> str:
    """Return why a slot that does not meet the condition gets no further task; "" while it may get one."""
    last = slot.newest
    if slot.live or not last.state.is_terminal or _meets_condition(slot, condition):
        return ""
    decision = restart_after_exit(service, last, now=last.status.timestamp)
    return decision.why if decision.start_after is None else ""


def _is_held(task: Task) -> bool:
    return task.state is TaskState.NEW and task.is_live


def _is_same_status(old: TaskStatus, new: TaskStatus) -> bool:
    return (old.state, old.err) == (new.state, new.err)


def _with_status(change: Change, status: TaskStatus) -> Change:
    """Set the status in the change of a task that has not been assigned yet."""
    if not isinstance(change, Create | Update) or not isinstance(change.object, Task):
        return change
    task = change.object
    is_unassigned = isinstance(change, Create) or _is_held(task)
    if not is_unassigned or _is_same_status(task.status, status):
        return change
    return replace(change, object=replace(task, status=status))


def _with_hold(service: Service, hold: Hold | None, changes: Sequence[Change]) -> tuple[Change, ...]:
    """Return the changes with the hold set in the service's own change, which comes first."""
    if hold == service.hold:
        return tuple(changes)
    service_updates = [c.object for c in changes if isinstance(c, Update) and isinstance(c.object, Service)]
    others = [c for c in changes if not (isinstance(c, Update) and isinstance(c.object, Service))]
    return (Update(replace((service_updates or [service])[0], hold=hold)), *others)
