"""Judge the services that a release waits for (pure). The rules for one service are in common/rules/convergence."""

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.convergence.deadline import Clocks, evaluate_together
from pyswarm.common.rules.convergence.failures import logs_remedy, update_since_request
from pyswarm.common.rules.convergence.model import Convergence, Goal, Observation, ServiceProgress, Timers
from pyswarm.common.rules.convergence.service_state import ServiceState, repair_round, state_of
from pyswarm.common.rules.convergence.watch import Watch
from pyswarm.common.rules.node_names import node_references
from pyswarm.common.rules.tasks.task_ends import has_ended_by
from pyswarm.common.specs.start_dependencies import awaited_steps
from pyswarm.manager.core.health.counts import service_counts
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import Option
from pyswarm.proto.model.objects import DOCKER_RUNTIME, Service, Task
from pyswarm.proto.model.releases import Phase, ReleaseFailure, Rollout, ServiceCheck, SlotExits
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import TaskState, UpdateState

_TIMEOUT_MARGIN_SECONDS: Final = 2.0
"""A watch ends this long before the timeout, because a task that is only being watched has not failed."""

ROLLBACK_STATES: Final = (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED, UpdateState.ROLLBACK_COMPLETED)

Stopwatches = Mapping[str, tuple[Timers, Clocks | None]]
"""How long each service has stalled, by id. Only the leader's memory has them: a new leader starts them again."""


class Patience(Struct, frozen=True, kw_only=True):
    """`hurried` services are watched only for their monitor period, and the others until shortly before `deadline`."""

    hurried: Collection[str] = ()
    converting: Collection[str] = ()
    """They may be converting their data, and have until their progress deadline to open their ports."""
    deadline: float | None = None
    stages_left: int = 0


class Judgement(Struct, frozen=True, kw_only=True):
    """`retries` are the crash loops whose turn it is to be tried again."""

    progress: tuple[ServiceProgress, ...] = ()
    stopwatches: Stopwatches = {}
    recheck_at: float | None = None
    failure: ReleaseFailure | None = None
    is_timeout: bool = False
    retries: tuple[ServiceCheck, ...] = ()
    is_done: bool = False


def observe(snapshot: Snapshot, service: Service | None, now: float) -> Observation:
    if service is None:
        return Observation(None)
    tasks = tuple(snapshot.tasks_of_service(service.id))
    nodes = [node for id in sorted({task.node_id for task in tasks}) if (node := snapshot.node(id)) is not None]
    return Observation(
        service,
        service_counts(snapshot, service).desired,
        tasks,
        hostnames=node_references(nodes),
        lost_node_ids=frozenset(
            task.node_id for task in tasks if task.node_id and is_lost(snapshot.node(task.node_id))
        ),
        assessed_at=now,
        docker_node_ids=frozenset(node.id for node in nodes if node.description.runtime == DOCKER_RUNTIME),
    )


def states_of(snapshot: Snapshot, stack: str, now: float) -> dict[str, ServiceState]:
    services = snapshot.services_of_stack(stack)
    steps = awaited_steps([service.spec for service in services])
    record = snapshot.stack(stack)
    verified = (each for each in (record.history if record else ()) if each.phase in (Phase.SUCCEEDED, Phase.UNDONE))
    verified_at = max((status.finished_at for status in verified), default=0.0)
    return {
        s.spec.name: state_of(observe(snapshot, s, now), must_complete=s.spec.name in steps, verified_at=verified_at)
        for s in services
    }


def check_of(snapshot: Snapshot, service_id: str, name: str, state: ServiceState | None, now: float) -> ServiceCheck:
    """Return the check of a service that is about to be written. It has no `state` if it is new."""
    service = snapshot.service(service_id)
    if service is None or state is None:
        return ServiceCheck(service_id, name, since=now)

    tasks, goal = snapshot.tasks_of_service(service_id), state.goal
    exits = (SlotExits(slot, version, count) for (slot, version), count in goal.previous_exits.items() if count)
    return ServiceCheck(
        service_id,
        name,
        since=now,
        update_status=goal.baseline,
        exits=tuple(exits),
        exempt_until=max((_started_at(task) for task in tasks if task.id in goal.watch.exempt_ids), default=0.0),
        was_listening=goal.watch.was_listening,
        was_worker=goal.watch.was_worker,
        min_seconds=goal.watch.min_seconds,
        accepts_paused_update=goal.accepts_paused_update,
    )


def rollback_failure(snapshot: Snapshot, check: ServiceCheck) -> ReleaseFailure | None:
    """Return a failure if the managers have begun to roll a service back since the release wrote it."""
    service, goal = snapshot.service(check.service_id), Goal(check.service_id, check.name, baseline=check.update_status)
    if check.was_rolled_back or (service is not None and update_since_request(service, goal) in ROLLBACK_STATES):
        return ReleaseFailure(check.name, "the update failed and was rolled back", logs_remedy(check.name), check.since)
    return None


def judge(
    snapshot: Snapshot,
    rollout: Rollout,
    specs: Sequence[ServiceSpec],
    *,
    undoable: Collection[str],
    patience: Patience,
    stopwatches: Stopwatches,
    now: float,
) -> Judgement:
    """Judge one round of checks after the other, up to the first that has not passed."""
    passed: tuple[ServiceProgress, ...] = ()
    for checks in filter(None, _rounds(rollout.checks, specs, undoable)):
        if hidden := next((check for check in checks if check.was_rolled_back), None):
            return Judgement(progress=passed, stopwatches=stopwatches, failure=rollback_failure(snapshot, hidden))
        if retries := tuple(check for check in checks if check.is_looping):
            return Judgement(progress=passed, stopwatches=stopwatches, retries=retries)

        observations = {c.service_id: observe(snapshot, snapshot.service(c.service_id), now) for c in checks}
        ends_at = _watch_ends_at(patience, since=max(check.since for check in checks))
        goals = [_goal_of(check, observations[check.service_id], rollout, patience, ends_at) for check in checks]
        verdicts, updated = evaluate_together(goals, observations, stopwatches, now)
        stopwatches = {**stopwatches, **updated}

        progress = tuple(verdict.progress for verdict in verdicts)
        passed += progress
        if all(each.outcome is Convergence.CONVERGED for each in progress):
            continue

        failure = _first_failure(checks, progress, observations)
        is_timeout = failure is None and patience.deadline is not None and now >= patience.deadline
        wakeups = [patience.deadline, *(verdict.recheck_at for verdict in verdicts)]
        return Judgement(
            progress=passed,
            stopwatches=stopwatches,
            recheck_at=min(filter(None, wakeups), default=None),
            failure=_timeout(checks, progress, rollout) if is_timeout else failure,
            is_timeout=is_timeout,
        )
    return Judgement(progress=passed, stopwatches=stopwatches, is_done=True)


def _rounds(
    checks: Sequence[ServiceCheck], specs: Sequence[ServiceSpec], undoable: Collection[str]
) -> Iterator[list[ServiceCheck]]:
    """A service that was already broken must not end the wait for those that may need undoing.

    Crash loops come after the other services, which may be what they lack.
    """
    together = repair_round(specs, awaited={check.name for check in checks}, undoable=undoable)
    working = [check for check in checks if check.name not in together and check.name in undoable]
    broken = [check for check in checks if check.name not in together and check.name not in undoable]

    yield [check for check in working if not check.is_looping]
    yield [check for check in working if check.is_looping]
    yield [check for check in checks if check.name in together]
    yield [check for check in broken if not check.is_looping]
    yield [check for check in broken if check.is_looping]


def _watch_ends_at(patience: Patience, *, since: float) -> float:
    """Share what is left of the timeout between this stage and the later ones."""
    if patience.deadline is None:
        return math.inf
    return since + (patience.deadline - since) / (patience.stages_left + 1) - _TIMEOUT_MARGIN_SECONDS


def _goal_of(
    check: ServiceCheck, observation: Observation, rollout: Rollout, patience: Patience, ends_at: float
) -> Goal:
    earlier = [task for task in observation.tasks if task.created_at <= check.since]
    watch = Watch(
        is_thorough=True,
        awaits_monitor=check.awaits_monitor,
        was_listening=check.was_listening,
        was_worker=check.was_worker,
        exempt_ids=frozenset(task.id for task in earlier if 0 < _started_at(task) <= check.exempt_until),
        ends_at=-math.inf if check.name in patience.hurried else ends_at,
        min_seconds=check.min_seconds,
    )
    goal = Goal(check.service_id, check.name, baseline=check.update_status, watch=watch)
    return replace(
        goal,
        previously_ended_ids=frozenset(task.id for task in earlier if has_ended_by(task, check.since)),
        previous_exits={(exits.slot, exits.spec_version): exits.count for exits in check.exits},
        tolerates_crashes=rollout.options.tolerates_crashes,
        must_complete=check.must_complete,
        has_timeout=patience.deadline is not None
        or (check.name in patience.converting and _has_time(check, observation)),
        accepts_paused_update=check.accepts_paused_update,
        changed_nothing=rollout.changed_nothing,
    )


def _has_time(check: ServiceCheck, observation: Observation) -> bool:
    assert observation.service is not None
    seconds = observation.service.spec.update_config.progress_deadline_seconds
    return not seconds or observation.assessed_at < check.since + seconds


def _started_at(task: Task) -> float:
    """Return 0 for a task that has not run."""
    return task.status.running_at or (task.status.timestamp if task.state is TaskState.RUNNING else 0.0)


def _first_failure(
    checks: Sequence[ServiceCheck], progress: Sequence[ServiceProgress], observations: Mapping[str, Observation]
) -> ReleaseFailure | None:
    """The members of a group go back with the one that has failed, and sooner. Only that one has had a new task."""

    def has_new_task(check: ServiceCheck) -> bool:
        return any(task.created_at >= check.since for task in observations[check.service_id].tasks)

    def is_going_back(check: ServiceCheck, each: ServiceProgress) -> bool:
        service = observations[check.service_id].service
        is_rolling_back = service is not None and service.update_status.state is UpdateState.ROLLBACK_STARTED
        return is_rolling_back and each.outcome is Convergence.WORKING

    results = list(zip(checks, progress, strict=True))
    failed = [(check, each) for check, each in results if each.outcome is Convergence.FAILED]
    culprits = [(check, each) for check, each in failed if has_new_task(check)]
    if not failed or (not culprits and any(is_going_back(check, each) for check, each in results)):
        return None
    check, each = (culprits or failed)[0]
    return ReleaseFailure(check.name, each.note, since=check.since).with_remedy(each.remedy)


def _timeout(checks: Sequence[ServiceCheck], progress: Sequence[ServiceProgress], rollout: Rollout) -> ReleaseFailure:
    check, late = next(pair for pair in zip(checks, progress, strict=True) if pair[1].outcome is Convergence.WORKING)
    reason = f"it was not up within {rollout.options.timeout_seconds:g} s"
    if cause := next(filter(None, (late.note, *(slot.wait or slot.error for slot in late.slots))), ""):
        reason += f": {cause}"
    advice = f"{late.remedy} If it only needs more time, raise ".lstrip()
    return ReleaseFailure(check.name, reason, since=check.since).with_remedy(advice, Option("--wait-timeout"), ".")
