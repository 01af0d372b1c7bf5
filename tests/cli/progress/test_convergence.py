"""When a service counts as converged, and when the wait fails."""

from typing import Any

import pytest
from lib.managers.migration import with_attempts
from lib.specs.builders import a_node, a_service, a_service_spec, a_task
from msgspec.structs import replace

from pyswarm.cli.library.waits.services import observations_of
from pyswarm.cli.progress.bars import bars, change_lines
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.common.rules.convergence.model import (
    Convergence,
    Goal,
    Observation,
    ServiceProgress,
    Slot,
    Timers,
    Verdict,
)
from pyswarm.common.rules.convergence.verdict import UNPLACED_SECONDS_MAX, evaluate, exit_counts
from pyswarm.common.rules.convergence.watch import Watch
from pyswarm.proto.model.objects import ContainerStatus, Hold, JobStatus, Prefetch, Service, Task, UpdateStatus
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.spec import GlobalJob, ReplicatedJob, RestartPolicy
from pyswarm.proto.model.states import JobState, RestartCondition, TaskState, UpdateState

GOAL = Goal("web", "web")
NOTHING = Timers()


def evaluate_at(
    service: Service | None,
    *tasks: Task,
    desired: int = 2,
    now: float = 0,
    timers: Timers = NOTHING,
    goal: Goal = GOAL,
) -> Verdict:
    return evaluate(
        goal, Observation(service, desired, with_attempts(service, tasks) if service else tasks), timers, now
    )


def running(*slots: int, **of_task: Any) -> list[Task]:
    return [a_task(f"t{slot}", slot=slot, **of_task) for slot in slots]


def failed(slot: int, count: int, **of_task: Any) -> list[Task]:
    return [
        a_task(f"f{slot}-{n}", slot=slot, state=TaskState.FAILED, desired=TaskState.SHUTDOWN, since=n, **of_task)
        for n in range(count)
    ]


def replacement(slot: int, **of_task: Any) -> Task:
    """The orchestrator creates it together with the end of a failed task, unless the restart policy gives up."""
    return a_task(f"r{slot}", slot=slot, state=TaskState.READY, desired=TaskState.READY, **of_task)


def test_a_service_converges_once_all_its_tasks_ran_for_the_monitor_period() -> None:
    web = a_service("web", replicas=2)
    first = evaluate_at(web, *running(1), now=10)
    assert (first.progress.outcome, first.progress.done, first.recheck_at) == (Convergence.WORKING, 1, None)
    second = evaluate_at(web, *running(1, 2), now=11, timers=first.timers)
    assert second.progress.note == "Waiting 5 seconds to verify that tasks are stable..."
    assert second.recheck_at == 12
    third = evaluate_at(web, *running(1, 2), now=15.9, timers=second.timers)
    assert third.recheck_at == 16
    last = evaluate_at(web, *running(1, 2), now=16, timers=third.timers)
    assert (last.progress.outcome, last.progress.note) == (Convergence.CONVERGED, "Service web converged")


def test_waiting_fails_when_a_dependency_can_never_start() -> None:
    held = replace(a_service("web", replicas=2), hold=Hold("waits until db is healthy"))
    verdict = evaluate_at(held, now=1000)
    assert (verdict.progress.note, verdict.recheck_at) == ("waits until db is healthy", None)
    assert change_lines(None, verdict.progress) == ["web: 0/2 running", "web: waits until db is healthy"]
    other = evaluate_at(replace(held, hold=Hold("waits until cache has started")), now=1000)
    assert change_lines(verdict.progress, other.progress) == ["web: waits until cache has started"]
    lost = replace(held, hold=Hold("waits until db is healthy; db has 0 replicas", "Give it some."))
    first = evaluate_at(lost, now=1000, timers=verdict.timers)
    assert (first.progress.outcome, first.recheck_at) == (Convergence.WORKING, 1003)
    assert evaluate_at(held, now=1001, timers=first.timers).timers == NOTHING, "it was fixed"
    last = evaluate_at(lost, now=1003, timers=first.timers)
    assert (last.progress.outcome, last.progress.remedy) == (Convergence.FAILED, "Give it some.")


def test_spec_violations_are_reported_when_no_task_was_replaced() -> None:
    violations = "1 task runs more than the limit of 1 per node allows; `…` places them anew"
    reason = ReasonCode.TASKS_VIOLATE_SPEC.of(violations=violations)
    status = UpdateStatus(UpdateState.COMPLETED, started_at=5.0, completed_at=5.0, message=str(reason), reason=reason)
    web = replace(a_service("web", replicas=2), update_status=status)
    verdict = evaluate_at(web, *running(1, 2), now=10)
    assert verdict.progress.outcome is Convergence.CONVERGED
    assert verdict.progress.note == f"Service web converged; {violations}"


def test_a_task_failure_restarts_the_monitor_period() -> None:
    web = a_service("web", replicas=2)
    stable = evaluate_at(web, *running(1, 2), now=10)
    broken = evaluate_at(web, *running(1), *failed(2, 1), replacement(2), now=12, timers=stable.timers)
    assert broken.timers == Timers()
    assert evaluate_at(web, *running(1, 2), now=16, timers=broken.timers).progress.outcome is Convergence.WORKING


def test_a_task_of_an_older_version_does_not_count() -> None:
    web = a_service("web", replicas=1, spec_version=2)
    assert evaluate_at(web, *running(1, spec_version=1), desired=1).progress.done == 0
    both = [*running(1, spec_version=1), a_task("new", service=web, slot=1, state=TaskState.STARTING)]
    (slot,) = evaluate_at(web, *both, desired=1).progress.slots
    assert slot == Slot("1", TaskState.STARTING, False)


def test_a_replacement_that_waits_for_its_delay_is_not_done() -> None:
    waiting = a_task("t1", state=TaskState.RUNNING, desired=TaskState.READY)
    assert evaluate_at(a_service("web"), waiting, desired=1).progress.done == 0


def test_scaling_to_zero_converges_immediately() -> None:
    stopping = a_task("t1", desired=TaskState.REMOVE)
    assert evaluate_at(a_service("web", replicas=0), stopping, desired=0).progress.outcome is Convergence.CONVERGED


def test_a_completed_task_that_is_not_restarted_counts_as_converged() -> None:
    job = a_service("web", restart=RestartPolicy(RestartCondition.ON_FAILURE))
    ended = a_task("t1", state=TaskState.COMPLETE, desired=TaskState.SHUTDOWN)
    assert evaluate_at(job, ended, desired=1).progress.done == 1
    assert evaluate_at(a_service("web"), ended, desired=1).progress.done == 0


@pytest.mark.parametrize(
    ("restart", "failures", "gives_up"),
    [
        pytest.param(RestartPolicy(), 2, False, id="two failures may be chance"),
        pytest.param(RestartPolicy(), 3, True, id="three are not"),
        pytest.param(RestartPolicy(RestartCondition.NONE), 1, True, id="one that is not restarted"),
        pytest.param(RestartPolicy(max_attempts=1), 2, True, id="all attempts used"),
        pytest.param(RestartPolicy(max_attempts=9), 3, True, id="more attempts than FAILURES_MAX"),
    ],
)
def test_tasks_that_keep_failing_end_the_wait(restart: RestartPolicy, failures: int, gives_up: bool) -> None:
    web = a_service("web", restart=restart)
    is_restarted = restart.condition is not RestartCondition.NONE and failures <= (restart.max_attempts or failures)
    verdict = evaluate_at(web, *running(1), *failed(2, failures, err="boom"), *[replacement(2)] * is_restarted)
    assert (verdict.progress.outcome is Convergence.FAILED) == gives_up
    if gives_up:
        assert verdict.progress.note.startswith("task web.2 failed ")
        assert verdict.progress.note.endswith(": boom")
        assert verdict.progress.remedy == "See `pyswarm service ps --no-trunc web` and `pyswarm service logs web`."


def test_the_exit_status_and_oom_kill_are_reported() -> None:
    tasks = failed(1, 3)
    status = replace(tasks[2].status, container_status=ContainerStatus(exit_code=137, oom_killed=True))
    verdict = evaluate_at(a_service("web"), *tasks[:2], replace(tasks[2], status=status))
    assert verdict.progress.note == "task web.1 failed 3 times: task: non-zero exit (137): out of memory"


@pytest.mark.parametrize(
    ("state", "policy", "outcome"),
    [
        (TaskState.FAILED, RestartPolicy(), Convergence.WORKING),
        (TaskState.REJECTED, RestartPolicy(), Convergence.FAILED),
        (TaskState.FAILED, RestartPolicy(max_attempts=2), Convergence.FAILED),
        (TaskState.FAILED, RestartPolicy(condition=RestartCondition.NONE), Convergence.FAILED),
    ],
)
def test_crashes_are_tolerated_only_while_tasks_are_restarted(state, policy, outcome) -> None:
    web = a_service("web")
    web = replace(web, spec=replace(web.spec, task_template=replace(web.spec.task_template, restart_policy=policy)))
    ended = [replace(task, status=replace(task.status, state=state)) for task in failed(1, 4)]
    ended += [replacement(1)] * (policy == RestartPolicy())
    goal = replace(GOAL, tolerates_crashes=True)
    assert evaluate_at(web, *ended, desired=1, goal=goal).progress.outcome is outcome


def test_earlier_failures_and_those_of_an_older_version_do_not_count() -> None:
    web = a_service("web", spec_version=2)
    old = failed(1, 3, spec_version=1)
    assert evaluate_at(web, *old, desired=1).progress.outcome is Convergence.WORKING
    before = failed(1, 3, service=web)
    goal = Goal("web", "web", previous_exits=exit_counts(web, with_attempts(web, before)))
    assert (
        evaluate_at(web, *before, replacement(1, service=web), desired=1, goal=goal).progress.outcome
        is Convergence.WORKING
    )


def test_failures_before_the_request_are_not_reported() -> None:
    web = a_service("web", replicas=1, spec_version=2)
    old = [replace(t, status=replace(t.status, err="no such image")) for t in failed(1, 1, spec_version=1)]
    new = a_task("new", service=web, slot=1, state=TaskState.STARTING)
    goal = Goal("web", "web", previously_ended_ids=frozenset(t.id for t in old))
    assert [slot.error for slot in evaluate_at(web, *old, new, desired=1, goal=goal).progress.slots] == [""]
    assert [slot.error for slot in evaluate_at(web, *old, new, desired=1).progress.slots] == ["no such image"]


def test_the_reason_why_a_replaced_task_waited_is_not_reported() -> None:
    old = a_task("old", state=TaskState.PENDING, desired=TaskState.SHUTDOWN, err="waits for node w2, which is down")
    new = a_task("new", state=TaskState.STARTING)
    assert [slot.error for slot in evaluate_at(a_service("web"), old, new, desired=1).progress.slots] == [""]


def test_tasks_awaiting_replacement_are_not_reported_as_stalled() -> None:
    web = a_service("web", replicas=2, spec_version=2)
    old, new = running(1, spec_version=1), running(2, spec_version=2)
    assert (evaluate_at(web, *old, *new).progress.done, evaluate_at(web, *old, *new).progress.target_state) == (
        1,
        "updated",
    )
    assert evaluate_at(web, *new).progress.target_state == "running"
    back = replace(web, update_status=UpdateStatus(UpdateState.ROLLBACK_STARTED, started_at=1))
    assert evaluate_at(back, *old, *new).progress.target_state == "rolled back"
    assert evaluate_at(back, *old, *new).progress.note == "rolling back"


def test_failures_of_a_slot_that_runs_now_do_not_count() -> None:
    assert evaluate_at(a_service("web"), *failed(1, 4), *running(1), desired=1).progress.outcome is Convergence.WORKING


def test_an_unschedulable_task_gets_a_grace_period() -> None:
    web = a_service("web")
    stuck = a_task("t1", state=TaskState.PENDING, err="no suitable node: 3 lack memory")
    first = evaluate_at(web, stuck, desired=1, now=100)
    assert (first.progress.outcome, first.progress.note) == (Convergence.WORKING, "no suitable node: 3 lack memory")
    assert first.recheck_at == 100 + UNPLACED_SECONDS_MAX
    last = evaluate_at(web, stuck, desired=1, now=100 + UNPLACED_SECONDS_MAX, timers=first.timers)
    assert (last.progress.outcome, last.progress.note) == (Convergence.FAILED, "no suitable node: 3 lack memory")
    assert "`pyswarm why web`" in last.progress.remedy


@pytest.mark.parametrize("is_global", [False, True])
def test_a_replacement_that_fits_nowhere_fails_the_command_although_the_old_task_runs(is_global: bool) -> None:
    web = a_service("web", is_global=is_global)
    old = a_task("old", service=web, slot=int(not is_global), node="n1", state=TaskState.RUNNING)
    status = replace(old.status, state=TaskState.PENDING, err="no suitable node")
    new = replace(old, id="new", node_id="n1" * is_global, spec_version=2, status=status, prefetch=Prefetch())
    web = replace(web, spec_version=2)
    first = evaluate_at(web, old, new, desired=1, now=100)
    last = evaluate_at(web, old, new, desired=1, now=100 + UNPLACED_SECONDS_MAX, timers=first.timers)
    assert (last.progress.outcome, last.progress.note) == (Convergence.FAILED, "no suitable node")


def test_a_service_that_is_removed_meanwhile_ends_the_wait() -> None:
    verdict = evaluate_at(None)
    assert (verdict.progress.outcome, verdict.progress.note) == (Convergence.FAILED, "service web was removed")


@pytest.mark.parametrize(
    ("state", "is_rollback", "outcome"),
    [
        (UpdateState.UPDATING, False, Convergence.WORKING),
        (UpdateState.COMPLETED, False, Convergence.CONVERGED),
        (UpdateState.PAUSED, False, Convergence.FAILED),
        (UpdateState.ROLLBACK_STARTED, False, Convergence.WORKING),
        (UpdateState.ROLLBACK_COMPLETED, False, Convergence.FAILED),
        (UpdateState.ROLLBACK_COMPLETED, True, Convergence.CONVERGED),
        (UpdateState.ROLLBACK_PAUSED, True, Convergence.FAILED),
    ],
)
def test_the_outcome_follows_the_update_status(state: UpdateState, is_rollback: bool, outcome: Convergence) -> None:
    web = replace(a_service("web"), update_status=UpdateStatus(state, started_at=50))
    verdict = evaluate_at(web, *running(1), desired=1, goal=Goal("web", "web", is_rollback=is_rollback))
    assert verdict.progress.outcome is outcome


@pytest.mark.parametrize(
    "state", [UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED, UpdateState.ROLLBACK_COMPLETED]
)
@pytest.mark.parametrize(
    ("is_manual", "was_listening", "offers_undo"), [(True, True, True), (True, False, False), (False, True, False)]
)
def test_a_failed_rollback_offers_the_working_version_that_it_replaced(state, is_manual, was_listening, offers_undo):
    previous = a_service_spec("web") if is_manual else None
    web = replace(a_service("web"), previous_spec=previous, update_status=UpdateStatus(state, started_at=50))
    goal = Goal("web", "web", is_rollback=True, watch=Watch(was_listening=was_listening))
    progress = evaluate_at(web, *failed(1, 3), goal=goal).progress
    assert progress.outcome is Convergence.FAILED
    assert progress.remedy.endswith(" To undo the rollback: `pyswarm service rollback web`.") == offers_undo


def test_the_status_of_an_earlier_update_is_ignored() -> None:
    status = UpdateStatus(UpdateState.PAUSED, started_at=50)
    web = replace(a_service("web"), update_status=status)
    verdict = evaluate_at(web, *running(1), desired=1, goal=Goal("web", "web", baseline=status))
    assert verdict.progress.outcome is Convergence.WORKING


def test_tasks_that_a_paused_update_leaves_as_they_are_are_not_waited_for() -> None:
    """The service was scaled meanwhile, or redeployed unchanged: the replacements will never come."""
    status = UpdateStatus(UpdateState.PAUSED, started_at=50, message="task t9 failed")
    web = replace(a_service("web", spec_version=2), update_status=status)
    goal = Goal("web", "web", baseline=status)
    old, fresh = running(1, spec_version=1), running(2, service=web)
    assert evaluate_at(web, *old, goal=goal).progress.outcome is Convergence.WORKING, "the second one is still to come"
    progress = evaluate_at(web, *old, *fresh, goal=goal).progress
    assert (progress.outcome, progress.note) == (Convergence.FAILED, "the update is paused: task t9 failed")
    assert progress.remedy == "Resume it: `pyswarm service update --resume web`."


def sums(state: JobState, message: str = "") -> Service:
    service = a_service("web", job=ReplicatedJob(2, 3))
    return replace(service, job_status=JobStatus(iteration=2, state=state, message=message))


def job_task(slot: int, state: TaskState, *, run: int = 2) -> Task:
    return replace(a_task(f"t{run}{slot}", slot=slot, state=state, desired=TaskState.COMPLETE), job_iteration=run)


def test_a_job_is_followed_until_its_run_is_over() -> None:
    tasks = [job_task(slot, TaskState.COMPLETE, run=1) for slot in (1, 2, 3)]
    tasks += [job_task(1, TaskState.COMPLETE), job_task(2, TaskState.RUNNING)]
    progress = evaluate_at(sums(JobState.RUNNING), *tasks).progress
    assert (progress.outcome, progress.done, progress.desired) == (Convergence.WORKING, 1, 3)
    assert change_lines(None, progress)[0] == "web: 1/3 complete"
    over = evaluate_at(sums(JobState.COMPLETE), *(job_task(slot, TaskState.COMPLETE) for slot in (1, 2, 3))).progress
    assert (over.outcome, over.done, over.note) == (Convergence.CONVERGED, 3, "job complete")


def test_what_a_global_job_completes_between_two_reads_is_counted_once() -> None:
    service = replace(sums(JobState.RUNNING), spec=a_service_spec("sums", job=GlobalJob()))
    tasks = [replace(job_task(0, TaskState.COMPLETE), id=f"t{n}", node_id=f"n{n}") for n in range(5)]
    assert evaluate_at(service, *tasks, desired=2).progress.desired == 5


def test_a_failed_job_reports_its_reason() -> None:
    progress = evaluate_at(sums(JobState.FAILED, "task t ended: exit 1"), job_task(1, TaskState.FAILED)).progress
    assert (progress.outcome, progress.note) == (Convergence.FAILED, "the job failed: task t ended: exit 1")


def test_bars_show_each_slot() -> None:
    progress = ServiceProgress(
        "web",
        1,
        3,
        (
            Slot("1", TaskState.RUNNING, True),
            Slot("2", TaskState.PREPARING, False),
            Slot("3", TaskState.PENDING, False, "no suitable node"),
        ),
        "no suitable node",
    )
    assert bars([progress], width=90, height=24) == [
        "overall progress: 1 out of 3 tasks",
        "1/3: running   [=================================================>]",
        "2/3: preparing [==========================>                       ]",
        "3/3: pending   no suitable node",
        "no suitable node",
    ]


def test_bars_fit_the_terminal() -> None:
    many = ServiceProgress("web", 0, 20, tuple(Slot(str(n), TaskState.NEW, False) for n in range(1, 21)))
    assert bars([many], width=20, height=10) == ["overall progress: 0"]
    assert bars([many, many], width=60, height=100)[0] == "web: overall progress: 0 out of 20 tasks"
    crowd = ServiceProgress("web", 5, 50, many.slots)
    assert bars([crowd], width=80, height=50) == ["overall progress: 5 out of 50 tasks"]


def test_change_lines_report_only_what_changed() -> None:
    start = ServiceProgress("web", 0, 2, (Slot("1", None, False),))
    assert change_lines(None, start) == ["web: 0/2 running"]
    assert change_lines(start, start) == []
    broken = ServiceProgress("web", 1, 2, (Slot("1", TaskState.FAILED, False, "boom"),))
    assert change_lines(start, broken) == ["web: 1/2 running", "web.1: boom"]
    assert change_lines(broken, broken) == []
    waits = [ServiceProgress("web", 2, 2, (), f"Waiting {n} seconds to verify…") for n in (5, 4)]
    assert change_lines(broken, waits[0]) == ["web: 2/2 running", "web: Waiting 5 seconds to verify…"]
    assert change_lines(*waits) == []
    done = ServiceProgress("web", 2, 2, (), "Service web converged", Convergence.CONVERGED)
    assert change_lines(waits[1], done) == ["verify: Service web converged"]


def test_an_update_that_replaces_no_task_ends_when_the_managers_complete_it() -> None:
    web = a_service("web", replicas=2, spec_version=2)
    older = running(1, 2, spec_version=1)
    assert evaluate_at(web, *older).progress.done == 0
    status = UpdateStatus(UpdateState.COMPLETED, started_at=5.0)
    verdict = evaluate_at(replace(web, update_status=status), *older)
    assert (verdict.progress.outcome, verdict.progress.done) == (Convergence.CONVERGED, 2)
    earlier = Goal("web", "web", baseline=status)
    # A new spec version resets the status, so an update that completed before the request was to this version too.
    progress = evaluate_at(replace(web, update_status=status), *older, goal=earlier).progress
    assert (progress.outcome, progress.done) == (Convergence.WORKING, 2)


def test_the_cause_is_reported_if_only_the_end_of_a_rollback_is_observed() -> None:
    web = a_service("web", replicas=1, spec_version=3)
    status = UpdateStatus(UpdateState.ROLLBACK_COMPLETED, started_at=1, message="rollback completed")
    back = replace(web, update_status=status)
    broken = [replace(t, status=replace(t.status, err="no such image")) for t in failed(1, 1, spec_version=2)]
    progress = evaluate_at(back, *running(1, spec_version=3), *broken, desired=1).progress
    assert (progress.outcome, progress.note) == (
        Convergence.FAILED,
        "the update failed and was rolled back: no such image",
    )


def test_the_tasks_of_a_global_service_count_separately_on_nodes_with_one_hostname() -> None:
    nodes = {id: a_node(id, hostname="debian") for id in ("n1", "n2")}
    tasks = tuple(replace(a_task(f"t-{id}", slot=0), node_id=id) for id in nodes)
    row = ServiceRow(a_service("web", replicas=None), running=2, desired=2)
    observation = observations_of([row], TaskList(tasks, {}, nodes, {}))["web"]
    assert evaluate(GOAL, observation, NOTHING, 0).progress.done == 2
