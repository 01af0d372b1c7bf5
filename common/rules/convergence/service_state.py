"""Classify a deployed service before a release changes it (pure)."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.convergence.model import Convergence, Goal, Observation, Timers
from pyswarm.common.rules.convergence.verdict import evaluate, exit_counts
from pyswarm.common.rules.convergence.watch import Watch, crash_seconds, is_checked, is_listening, watched_until
from pyswarm.common.rules.tasks.member_groups import member_groups
from pyswarm.common.rules.tasks.renewal import was_only_renewed
from pyswarm.common.rules.tasks.restart_tracker import STABLE_SECONDS, earlier_of, is_periodic, tracker_of
from pyswarm.common.rules.tasks.served_ports import runs_as_worker
from pyswarm.common.rules.tasks.slot_health import is_ready, stable_at
from pyswarm.common.rules.tasks.slot_history import without_history
from pyswarm.common.specs.start_dependencies import reachable
from pyswarm.proto.model.health import HealthReason, HealthState, ServiceHealth
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.model.objects import Service, Task, UpdateStatus
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import TaskState, UpdateState

THOROUGH = Watch(is_thorough=True)


class ServiceState(Struct, frozen=True):
    """`goal` is what to wait for after the next request, and `health` is the managers' assessment.

    `is_settled` means that `up` has nothing to wait for, and `is_working` that at least one task serves or has
    completed. `has_given_up` means that it has ended without success and is not restarted. `has_unfinished_update`
    means that a deploy is still being rolled out or watched, or has failed and was not undone. `was_rolled_back` means
    that its last update was reverted.
    """

    goal: Goal
    health: ServiceHealth
    is_settled: bool
    is_working: bool
    has_given_up: bool
    has_unfinished_update: bool
    was_rolled_back: bool
    is_backing_off: bool
    """It is in a crash loop, and all its tasks wait for their restart delay."""

    @property
    def has_completed(self) -> bool:
        return self.health.reason == HealthReason.EXITED


class _TrackRecord(Struct, frozen=True, kw_only=True):
    """What a service's tasks have shown so far."""

    ready_ids: frozenset[str]
    passed_ids: frozenset[str]
    """The ready tasks that have run for as long as `up` would watch them."""
    is_proven: bool
    """A task of the current version has passed, or has worked earlier."""
    is_from_update: bool
    """A task of the current version goes back to the last update."""


def state_of(observation: Observation, *, must_complete: bool = False, verified_at: float = 0.0) -> ServiceState:
    """`must_complete` says that others wait for it as a step. A release has verified what ran at `verified_at`."""
    service = observation.service
    assert service is not None
    tasks = observation.tasks
    facts = observation.assessment()
    health = facts.health
    update = service.update_status

    watch = replace(THOROUGH, was_worker=_is_worker(service, observation))
    record = _track_record(service, observation, watch, verified_at)

    # A task that was only moved, or started again after a reboot, needs no watching.
    is_trusted = record.is_proven and not facts.is_restarting
    exempt_ids = record.ready_ids if is_trusted else record.passed_ids
    watch = replace(watch, exempt_ids=exempt_ids)

    # The managers complete an update after its monitor period, which a program may outlast and still crash.
    is_unproven = update.state is UpdateState.COMPLETED and record.is_from_update and not record.is_proven
    is_under_way = is_unproven or update.state is UpdateState.UPDATING
    # An update that is under way is followed like a new one.
    baseline = UpdateStatus() if is_under_way else update

    present_goal = Goal(service.id, service.spec.name, baseline=baseline, watch=watch, must_complete=must_complete)
    if was_only_renewed(service):
        present_goal = replace(present_goal, accepts_paused_update=True)  # its old tasks have the same spec
    is_settled = evaluate(present_goal, observation, Timers(), 0.0).progress.outcome is Convergence.CONVERGED

    # What has ended so far must not count against the next request.
    next_goal = replace(
        present_goal,
        previously_ended_ids=frozenset(task.id for task in tasks if task.state.is_terminal),
        previous_exits=exit_counts(service, tasks),
        watch=replace(watch, was_listening=is_listening(tasks), min_seconds=crash_seconds(facts)),
    )

    is_serving = bool(exempt_ids) and health.serving > 0 and health.reason != HealthReason.PORT_NOT_SERVED
    is_unfinished = not is_settled and (is_under_way or update.state is UpdateState.PAUSED)
    is_from_deployment = service.previous_spec is not None and not was_only_renewed(service)
    return ServiceState(
        next_goal,
        health,
        is_settled=is_settled,
        is_working=is_settled or is_serving,
        has_given_up=_has_given_up(service, health, tasks),
        has_unfinished_update=is_unfinished and is_from_deployment,
        was_rolled_back=update.state in (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_COMPLETED),
        is_backing_off=_is_backing_off(health, tasks),
    )


def repair_round(
    specs: Sequence[ServiceSpec], *, awaited: Collection[str], undoable: Collection[str]
) -> frozenset[str]:
    """Return the `awaited` members of each group that has both working and broken ones, and their working dependents.

    The working members wait for the broken ones, so followed by themselves they could only time out.
    """
    members: set[str] = set()
    for group in member_groups(specs):
        names = {spec.name for spec in group if spec.name in awaited}
        working = {name for name in names if name in undoable}
        if working and working != names:
            members |= names

    dependents: defaultdict[str, list[str]] = defaultdict(list)
    for spec in (spec for spec in specs if spec.name in undoable):
        for dependency in spec.depends_on:
            dependents[dependency.service].append(spec.name)
    return reachable(members, lambda name: dependents[name])


def _track_record(service: Service, observation: Observation, watch: Watch, verified_at: float) -> _TrackRecord:
    tasks = observation.tasks
    now = observation.assessed_at

    ready = [task for task in tasks if is_ready(task)]
    verified = {task.id for task in ready if (task.status.running_at or task.status.timestamp) < verified_at}
    passed_ids = frozenset(t.id for t in ready if t.id in verified or watched_until(service, t, watch) <= now)

    current = [task for task in without_history(service, tasks) if task.spec_version == service.spec_version]
    return _TrackRecord(
        ready_ids=frozenset(task.id for task in ready),
        passed_ids=passed_ids,
        is_proven=any(task.id in passed_ids or _has_worked(service, task, now) for task in current),
        is_from_update=any(_goes_back_to(task, service.update_status) for task in current),
    )


def _has_given_up(service: Service, health: ServiceHealth, tasks: Iterable[Task]) -> bool:
    has_failed = health.reason in (HealthReason.GIVEN_UP, HealthReason.JOB_FAILED)
    may_run_again = service.spec.schedule is not None or any(task.is_live for task in tasks)
    return has_failed and not may_run_again


def _is_backing_off(health: ServiceHealth, tasks: Iterable[Task]) -> bool:
    has_started_task = any(task.is_live and task.state >= TaskState.STARTING for task in tasks)
    return health.state == HealthState.CRASH_LOOP and not has_started_task


def _is_worker(service: Service, observation: Observation) -> bool:
    """Whether the live tasks show that the program does not listen. Tasks whose ports nobody sees show nothing."""
    is_on_host_network = any(network.network_id == HOST for network in service.spec.task_template.networks)
    if is_on_host_network or is_listening(observation.tasks):
        return False

    visible = (task for task in observation.tasks if task.is_live and task.node_id not in observation.docker_node_ids)
    return any(runs_as_worker(task, now=observation.assessed_at) and not is_checked(service, task) for task in visible)


def _goes_back_to(task: Task, update: UpdateStatus) -> bool:
    """Whether the update has created this task, or the first of the crash loop that it continues."""
    has_crashed_since = 0 < tracker_of(task).crashing_since <= update.completed_at + STABLE_SECONDS
    return task.created_at <= update.completed_at or has_crashed_since


def _follows_working_task(task: Task) -> bool:
    """Whether an earlier task of its slot and version has ended without a crash: by itself, or by being stopped."""
    tracker = tracker_of(task)
    if tracker.restarts:
        return tracker.restarts > tracker.crashes
    return earlier_of(task).version_in_use == task.spec_version


def _has_worked(service: Service, task: Task, now: float) -> bool:
    """Whether a task or a predecessor has run for long, even if it is not ready now, or until it was meant to end."""
    if _follows_working_task(task):
        return True
    if not task.status.running_at:
        return False
    if task.is_live:
        return now >= stable_at(task)
    if task.state is TaskState.COMPLETE and is_periodic(service):
        return True
    has_exited = task.state in (TaskState.FAILED, TaskState.COMPLETE)
    return not has_exited or task.status.timestamp - task.status.running_at >= STABLE_SECONDS
