"""How long commands watch new tasks, given what is known about them, and what `up` then reports."""

import math
from collections.abc import Callable
from typing import Any

import pytest
from lib.managers.migration import with_attempts
from lib.specs.builders import a_node, a_service, a_task
from msgspec.structs import replace

from pyswarm.cli.library.waits.services import observations_of
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.common.rules.convergence.model import Convergence, Goal, Observation, ServiceProgress, Timers
from pyswarm.common.rules.convergence.service_state import THOROUGH, state_of
from pyswarm.common.rules.convergence.verdict import evaluate
from pyswarm.common.rules.convergence.watch import Watch
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.model.objects import DOCKER_RUNTIME, Listeners, Service, Task, UpdateStatus
from pyswarm.proto.model.spec import (
    ContainerSpec,
    HealthConfig,
    NetworkReference,
    PortConfig,
    RestartPolicy,
    UpdateConfig,
)
from pyswarm.proto.model.states import RestartCondition, TaskState, UpdateState

START = 1000.0
"""When the request is made, by the managers' clock. The client's monotonic clock starts at 0."""
WEB = a_service("web", spec_version=2)
UP, DEPLOY, REDEPLOY = THOROUGH, Watch(), Watch(was_listening=True)
CONVERGED, FAILED = Convergence.CONVERGED, Convergence.FAILED

History = Callable[[float], list[Task]]


def started(at: float, *, listens_at: float = math.inf, now: float = 0, **status: Any) -> Task:
    task = a_task(f"t{at}", service=WEB, since=START + at, created_at=START + at)
    if now >= listens_at:
        status["listeners"] = Listeners((8000,))
    updated_at = START + (listens_at if now >= listens_at else at)
    return replace(task, updated_at=updated_at, status=replace(task.status, running_at=START + at, **status))


def ended(task: Task, at: float, state: TaskState = TaskState.FAILED) -> Task:
    status = replace(task.status, state=state, timestamp=START + at, err="boom" * state.is_failure, listeners=None)
    return replace(task, status=status, desired_state=TaskState.SHUTDOWN)


def runs(**of_task: Any) -> History:
    return lambda now: [started(0, now=now, **of_task)]


def crashes(*, after: float, times: int = 99, **of_task: Any) -> History:
    """Each task is replaced 5 s after its crash."""

    def history(now: float) -> list[Task]:
        tasks = []
        for at in (number * (after + 5) for number in range(99)):
            if now < at:
                return [*tasks, a_task("next", service=WEB, state=TaskState.READY, created_at=START + at - 5)]
            task = started(at, now=now, **{name: at + seconds for name, seconds in of_task.items()})
            if now < at + after or len(tasks) == times:
                return [*tasks, task]
            tasks.append(ended(task, at + after))
        raise AssertionError("the wait never ended")

    return history


def observed(service: Service, history: History, now: float, *, is_update: bool = False) -> Observation:
    """The managers complete an update after the monitor period."""
    if is_update:
        is_over = now >= service.spec.update_config.monitor_seconds
        status = (
            UpdateStatus(UpdateState.COMPLETED, START, START + 5)
            if is_over
            else UpdateStatus(UpdateState.UPDATING, START)
        )
        service = replace(
            service, update_status=status, previous_spec=a_service("web", image="registry.lab/web:0").spec
        )
    return Observation(service, 1, with_attempts(service, history(now)), assessed_at=START + now)


def follow(
    history: History, watch: Watch = UP, service: Service = WEB, *, is_update: bool = False, **of_goal: Any
) -> tuple[float, ServiceProgress]:
    """Return when the wait ends, and how."""
    goal, timers = Goal("web", "web", watch=watch, **of_goal), Timers()
    for now in range(300):
        verdict = evaluate(goal, observed(service, history, now, is_update=is_update), timers, now)
        if verdict.progress.outcome is not Convergence.WORKING:
            return now, verdict.progress
        timers = verdict.timers
    return math.inf, verdict.progress


def with_monitor(seconds: float) -> Service:
    return a_service("web", spec_version=2, update=UpdateConfig(monitor_seconds=seconds))


DECLARES_CHECK = a_service(
    "web", spec_version=2, container=ContainerSpec("registry.lab/web:1", healthcheck=HealthConfig(("CMD", "true")))
)


@pytest.mark.parametrize("is_update", [False, True])
@pytest.mark.parametrize(
    ("history", "watch", "service", "seconds", "is_unchecked"),
    [
        pytest.param(runs(is_checked=True), UP, WEB, 1, False, id="a passed check"),
        pytest.param(runs(), UP, DECLARES_CHECK, 1, False, id="a check that an old agent does not report"),
        pytest.param(runs(is_checked=True), UP, with_monitor(20), 20, False, id="a chosen monitor period holds"),
        pytest.param(runs(is_checked=True), REDEPLOY, WEB, 5, False, id="other commands monitor as Docker's do"),
        pytest.param(runs(listens_at=1), UP, WEB, 5, False, id="it listens at once"),
        pytest.param(runs(listens_at=10), UP, WEB, 14, False, id="it listens late"),
        pytest.param(runs(), UP, WEB, 30, True, id="a worker, or a node that cannot see ports"),
        pytest.param(runs(), UP, with_monitor(1), 1, True, id="a shortened monitor period"),
        pytest.param(runs(), UP, with_monitor(45), 45, True, id="a long monitor period"),
        pytest.param(runs(), replace(UP, ends_at=12), WEB, 12, True, id="a timeout only shortens the watch"),
        pytest.param(runs(), DEPLOY, WEB, 5, False, id="other commands do not wait for workers"),
        pytest.param(runs(listens_at=40), REDEPLOY, WEB, 44, False, id="but for what has listened before"),
        pytest.param(runs(), REDEPLOY, WEB, 60, True, id="which has not failed if it no longer does"),
    ],
)
def test_a_task_is_watched_for_as_long_as_the_evidence_requires(
    history: History, watch: Watch, service: Service, seconds: float, is_unchecked: bool, is_update: bool
) -> None:
    ended_at, progress = follow(history, watch, service, is_update=is_update)
    assert (ended_at, progress.outcome) == (seconds, CONVERGED)
    assert ("could not be checked" in progress.warning) == bool(progress.warning) == is_unchecked


def test_a_port_on_loopback_proves_nothing() -> None:
    ended_at, progress = follow(runs(listeners=Listeners(loopback_ports=(8000,))), replace(UP, was_listening=True))
    assert (ended_at, progress.outcome) == (60, CONVERGED)
    assert "listens on 8000 only on loopback, unlike its earlier tasks" in progress.warning


def test_a_passed_check_ends_the_wait_only_when_the_old_task_has_stopped() -> None:
    old = a_task("old", node="n1", spec_version=1, desired=TaskState.SHUTDOWN)
    assert follow(lambda now: [started(0, is_checked=True), *[old] * (now < 3)], is_update=True)[0] == 3


@pytest.mark.parametrize("watch", [UP, REDEPLOY], ids=["up", "stack deploy"])
@pytest.mark.parametrize("history", [crashes(after=10), crashes(after=10, listens_at=8)], ids=["early", "listening"])
def test_an_update_whose_tasks_crash_after_the_monitor_period_fails(history: History, watch: Watch) -> None:
    ended_at, progress = follow(history, watch, is_update=True)
    assert (ended_at, progress.outcome, progress.note) == (25, FAILED, "task web.1 failed 2 times: boom")
    assert progress.remedy.endswith("`pyswarm service rollback web`.")


def test_a_server_whose_new_version_exits_with_0_has_failed_but_a_step_has_not() -> None:
    service = a_service("web", spec_version=2, restart=RestartPolicy(RestartCondition.ON_FAILURE))

    def history(now: float) -> list[Task]:
        return [started(0) if now < 8 else ended(started(0), 8, TaskState.COMPLETE)]

    was_listening = replace(UP, was_listening=True)
    ended_at, progress = follow(history, was_listening, service, is_update=True)
    assert (ended_at, progress.outcome, "exited with status 0" in progress.note) == (8, FAILED, True)
    assert follow(history, UP, service, is_update=True)[1].outcome is CONVERGED
    assert follow(history, was_listening, service, is_update=True, must_complete=True)[1].outcome is CONVERGED


def test_scaling_up_a_batch_worker_that_listens_succeeds_when_the_new_task_completes() -> None:
    service = a_service("web", spec_version=2, restart=RestartPolicy(RestartCondition.ON_FAILURE))
    first, added = started(-100, listens_at=-99), replace(ended(started(0), 2, TaskState.COMPLETE), slot=2)
    goal = Goal("web", "web", watch=replace(REDEPLOY, exempt_ids=frozenset({first.id})))
    observation = Observation(service, 2, (first, added), assessed_at=START + 5)
    assert evaluate(goal, observation, Timers(stable_since=0), 5).progress.outcome is CONVERGED


def test_one_crash_while_a_dependency_starts_is_no_failure() -> None:
    ended_at, progress = follow(crashes(after=10, times=1, listens_at=11), is_update=True)
    assert (ended_at, progress.outcome, progress.warning) == (30, CONVERGED, "")


def test_up_outwaits_a_crash_loop_of_which_other_commands_warn() -> None:
    history = crashes(after=1, times=2, listens_at=2)
    assert (follow(history)[0], follow(history)[1].warning) == (12 + 60, "")
    ended_at, progress = follow(history, DEPLOY)
    assert (ended_at, progress.warning.startswith("service web is in a crash loop")) == (12 + 5, True)


def test_a_step_is_waited_for_until_it_completes() -> None:
    step = a_service("web", spec_version=2, restart=RestartPolicy(RestartCondition.NONE))

    def history(now: float) -> list[Task]:
        return [started(0) if now < 90 else ended(started(0), 90, TaskState.COMPLETE)]

    ended_at, progress = follow(history, service=step, must_complete=True)
    assert (ended_at, progress.outcome, progress.warning) == (90, CONVERGED, "")


def test_up_fails_on_a_published_port_that_is_not_served_unless_it_has_a_timeout_of_its_own() -> None:
    service, history = replace(WEB, ports=(PortConfig(target_port=80, published_port=80),)), runs(listens_at=0)
    ended_at, progress = follow(history, service=service)
    assert (ended_at, progress.outcome, progress.note) == (
        60,
        FAILED,
        "nothing listens on 80; the task listens on 8000",
    )
    assert follow(history, service=service, has_timeout=True)[0] == math.inf


def test_a_global_service_that_no_node_matches_is_not_up() -> None:
    observation = Observation(a_service("web", is_global=True), 0)
    assert evaluate(Goal("web", "web", watch=UP), observation, Timers(), 0).progress.outcome is FAILED
    assert "is down" in evaluate(Goal("web", "web"), observation, Timers(), 0).progress.warning


@pytest.mark.parametrize("history", [runs(), runs(listens_at=10), runs(is_checked=True)])
def test_an_up_that_follows_a_successful_one_has_nothing_to_wait_for_or_to_undo(history: History) -> None:
    ended_at, _ = follow(history, is_update=True)
    state = state_of(observed(WEB, history, ended_at, is_update=True))
    assert (state.is_settled, state.is_working, state.has_unfinished_update) == (True, True, False)


def test_an_unchanged_up_does_not_watch_a_worker_that_was_only_moved() -> None:
    def history(now: float) -> list[Task]:
        return [ended(started(0), 40, TaskState.SHUTDOWN), started(now - 1)]

    assert state_of(observed(WEB, history, 42, is_update=True)).is_settled


@pytest.mark.parametrize("now", [7, 12, 17, 27, 33])
def test_the_up_after_an_interrupted_one_still_watches_its_update(now: float) -> None:
    state = state_of(observed(WEB, crashes(after=10), now, is_update=True))
    assert (state.is_settled, state.is_working, state.has_unfinished_update) == (False, False, True)


def test_an_update_that_has_worked_is_not_blamed_for_later_crashes() -> None:
    def history(_: float) -> list[Task]:
        return [ended(started(0), 500), ended(started(505), 506), ended(started(511), 512), started(517)]

    state = state_of(observed(WEB, history, 518, is_update=True))
    assert (state.is_settled, state.has_unfinished_update) == (False, False)


def test_an_update_that_has_worked_is_not_blamed_when_its_first_task_is_no_longer_ready() -> None:
    history = runs(is_checked=True, is_shut=True)
    assert state_of(observed(WEB, history, 20, is_update=True)).has_unfinished_update
    state = state_of(observed(WEB, history, 86400, is_update=True))
    assert (state.is_settled, state.has_unfinished_update) == (False, False)


def test_the_update_of_a_periodic_service_is_not_blamed_for_a_later_run() -> None:
    daily = a_service("web", spec_version=2, restart=RestartPolicy(RestartCondition.ANY, delay_seconds=86400))
    waiting = a_task("next", service=WEB, state=TaskState.READY, created_at=START + 86412, start_after=START + 172812)
    tasks = [ended(started(0), 10, TaskState.COMPLETE), ended(started(86410), 86412), waiting]
    state = state_of(observed(daily, lambda _: tasks, 90000, is_update=True))
    assert (state.is_settled, state.has_unfinished_update) == (False, False)


def test_one_more_crash_ends_the_wait_for_a_service_that_was_already_in_a_crash_loop() -> None:
    history = crashes(after=10)
    goal = state_of(observed(WEB, history, 47)).goal
    assert evaluate(goal, observed(WEB, history, 54), Timers(), 54).progress.outcome is Convergence.WORKING
    assert evaluate(goal, observed(WEB, history, 56), Timers(), 56).progress.outcome is FAILED


@pytest.mark.parametrize(("now", "is_backing_off"), [(12, False), (42, True), (47, False)])
def test_only_a_crash_loop_without_a_running_task_is_restarted(now: float, is_backing_off: bool) -> None:
    assert state_of(observed(WEB, crashes(after=10), now)).is_backing_off is is_backing_off


def test_the_next_version_of_a_crash_loop_is_watched_for_longer_than_its_tasks_have_run() -> None:
    watch = state_of(observed(WEB, crashes(after=20, listens_at=1), 72)).goal.watch
    assert follow(runs(listens_at=1), watch)[0] == 23


@pytest.mark.parametrize(("history", "seconds"), [(runs(), 5), (runs(listens_at=3), 7)], ids=["worker", "now a server"])
def test_the_next_version_of_a_worker_is_watched_for_the_monitor_period(history: History, seconds: float) -> None:
    watch = state_of(observed(WEB, lambda _: [started(-30)], 0)).goal.watch
    ended_at, progress = follow(history, watch, is_update=True)
    assert (ended_at, progress.outcome, progress.warning) == (seconds, CONVERGED, "")


@pytest.mark.parametrize(
    ("tasks", "seconds"),
    [
        pytest.param([started(-20)], 30, id="it may still be loading"),
        pytest.param([ended(started(-100), -1)], 30, id="it has crashed"),
        pytest.param([ended(started(-100), -1, TaskState.SHUTDOWN)], 30, id="it was stopped"),
        pytest.param([started(-100, is_checked=True)], 30, id="the ports of a checked task are not reported"),
        pytest.param([started(-100, listeners=Listeners())], 30, id="it should have served a port"),
        pytest.param([started(-100, listeners=Listeners(loopback_ports=(80,)))], 30, id="it listens on loopback"),
        pytest.param([started(-100), replace(started(-99, listens_at=-98), slot=2)], 60, id="one replica listens"),
    ],
)
def test_a_service_that_may_be_a_server_is_not_taken_for_a_worker(tasks: list[Task], seconds: float) -> None:
    watch = state_of(observed(WEB, lambda _: tasks, 0)).goal.watch
    ended_at, progress = follow(runs(), watch, is_update=True)
    assert (ended_at, "could not be checked" in progress.warning) == (seconds, True)


def test_a_service_whose_ports_cannot_be_seen_is_not_taken_for_a_worker() -> None:
    task = replace(started(-100), node_id="n1")
    template = replace(WEB.spec.task_template, networks=(NetworkReference(network_id=HOST),))
    on_host_network = Observation(replace(WEB, spec=replace(WEB.spec, task_template=template)), 1, (task,))

    node = a_node("n1")
    node = replace(node, description=replace(node.description, runtime=DOCKER_RUNTIME))
    row = ServiceRow(WEB, 1, 1, assessed_at=START)
    on_engine = observations_of([row], TaskList((task,), {}, {"n1": node}, {}))[WEB.id]

    for observation in (on_host_network, on_engine):
        watch = state_of(replace(observation, assessed_at=START)).goal.watch
        assert follow(runs(), watch, is_update=True)[0] == 30


@pytest.mark.parametrize(
    ("history", "requested_at", "ended_at", "note"),
    [
        pytest.param(crashes(after=10), 42, 42, "task web.1 failed 3 times: boom", id="it waits for its restart"),
        pytest.param(crashes(after=10), 46, 55, "task web.1 failed 4 times: boom", id="it runs, and crashes again"),
        pytest.param(crashes(after=10), 27, 40, "task web.1 failed 3 times: boom", id="it has crashed only twice"),
        pytest.param(crashes(after=10, times=3), 46, 58, "Service web converged", id="it has recovered"),
    ],
)
def test_a_deploy_that_changes_nothing_counts_earlier_crashes(
    history: History, requested_at: int, ended_at: int, note: str
) -> None:
    goal = replace(state_of(observed(WEB, history, requested_at)).goal, watch=DEPLOY, changed_nothing=True)
    timers = Timers()
    for now in range(requested_at, 300):
        verdict = evaluate(goal, observed(WEB, history, now), timers, now)
        if verdict.progress.outcome is not Convergence.WORKING:
            break
        timers = verdict.timers
    assert (now, verdict.progress.note) == (ended_at, note)
