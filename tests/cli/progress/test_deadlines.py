"""Commands that follow progress show what tasks wait for, and end by the progress deadline unless there is progress."""

from typing import Any

import pytest
from lib.fakes.control import FakeControl
from lib.managers.migration import with_attempts
from lib.specs.builders import a_node, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.cli.library.waits import tasks as task_waits
from pyswarm.cli.progress.bars import bars, change_lines
from pyswarm.cli.records import TaskList
from pyswarm.cli.view.services.tasks import task_rows
from pyswarm.common.rules.convergence.deadline import Clocks, apply_deadline
from pyswarm.common.rules.convergence.model import Convergence, Goal, Observation, ServiceProgress, Timers, Verdict
from pyswarm.common.rules.convergence.verdict import evaluate
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.manager.migrations.format_7.reason_codes import with_task_codes
from pyswarm.proto.model.objects import Hold, Prefetch, Service, Task, UpdateStatus
from pyswarm.proto.model.spec import ContainerSpec, Dependency, ReplicatedJob, RestartPolicy, UpdateConfig
from pyswarm.proto.model.states import FailureAction, PrefetchState, StableSlots, TaskState, UpdateState

PREPARING, RUNNING, SHUTDOWN = TaskState.PREPARING, TaskState.RUNNING, TaskState.SHUTDOWN
WEB = a_service("web")
JOB = a_service("web", job=ReplicatedJob(max_concurrent=2, total_completions=2))
WORKING, FAILED = Convergence.WORKING, Convergence.FAILED


class Follower:
    """The decisions of `follow`, with the time given by the test."""

    def __init__(self, service: Service, desired: int = 1) -> None:
        self.service, self.desired = service, desired
        self.finding = Verdict(ServiceProgress("web", 0, 0), Timers())
        self.clocks: Clocks | None = None

    def at(self, now: float, *tasks: Task, unfinished: frozenset[str] = frozenset()) -> ServiceProgress:
        observation = Observation(
            self.service, self.desired, with_attempts(self.service, tasks), {"n1": "w1", "n2": "w2"}
        )
        finding = evaluate(Goal("web", "web"), observation, self.finding.timers, now)
        self.finding, self.clocks = apply_deadline(finding, observation, self.clocks, now, unfinished=unfinished)
        return self.finding.progress


def task(state: TaskState, message: str = "", *, id: str = "t1", node: str = "n1", **of_task: Any) -> Task:
    """Its reason code follows from its message or error."""
    made = a_task(id, node=node, state=state, **of_task)
    return with_task_codes(replace(made, status=replace(made.status, message=message)))


def pulling(megabytes: int, **of_task: Any) -> Task:
    return task(PREPARING, f"preparing: pulling web:1: {megabytes} of 260 MB", **of_task)


def updating(**config: Any) -> Service:
    service = a_service("web", replicas=2, spec_version=2, update=UpdateConfig(**config))
    return replace(service, update_status=UpdateStatus(UpdateState.UPDATING, started_at=1.0))


def test_a_first_deploy_ends_at_the_deadline_with_the_error_of_the_one_node_that_cannot_pull():
    follower = Follower(a_service("web", is_global=True), desired=2)
    tasks = task(RUNNING, slot=0), task(PREPARING, id="t2", slot=0, node="n2", err="cannot reach registry r")
    assert follower.at(0, *tasks).outcome is WORKING
    assert follower.finding.recheck_at == 600
    last = follower.at(600, *tasks)
    assert (last.outcome, last.note) == (
        FAILED,
        "task web.w2 made no progress for 600 s (the progress deadline): cannot reach registry r",
    )


def test_a_pull_that_advances_is_not_cut_off_and_one_that_stalls_is():
    follower = Follower(WEB)
    assert {follower.at(minute * 60, pulling(minute)).outcome for minute in range(121)} == {WORKING}
    assert follower.at(7799, pulling(120)).outcome is WORKING
    assert follower.at(7800, pulling(120)).note.endswith("(the progress deadline): pulling web:1: 120 of 260 MB")


def test_a_pull_that_advances_below_an_earlier_count_is_not_cut_off():
    follower = Follower(WEB)
    follower.at(0, pulling(75))
    assert {follower.at(minute * 60, pulling(minute)).outcome for minute in range(1, 60)} == {WORKING}


def test_the_error_of_a_prefetch_is_shown_and_is_not_taken_for_a_lack_of_nodes():
    follower = Follower(WEB)
    new = replace(task(TaskState.PENDING, node="", err="429"), prefetch=Prefetch(PrefetchState.PULLING, node_id="n1"))
    assert [follower.at(now, new).outcome for now in (0, 100)] == [WORKING, WORKING]
    assert follower.finding.progress.slots[0].error == "429"


def test_a_rollback_is_not_blamed_on_a_task_that_an_earlier_update_left_pending():
    service = replace(WEB, spec_version=5, update_status=UpdateStatus(UpdateState.ROLLBACK_COMPLETED, started_at=1))
    stale = replace(task(TaskState.PENDING, node="", err="node w1 is down", desired=SHUTDOWN), spec_version=2)
    overdue = replace(task(SHUTDOWN, id="t2", desired=SHUTDOWN), spec_version=4)
    assert Follower(service).at(0, stale, overdue).note.endswith("rolled back: a new task did not start in time")


def test_an_operation_on_a_volume_is_a_wait_and_counts_as_progress_for_an_hour():
    follower, waiting = Follower(WEB), task(TaskState.PENDING, node="", err="waits for the operation on volume data")
    assert {follower.at(now, waiting).outcome for now in range(0, 3600, 600)} == {WORKING}
    assert [(slot.error, slot.wait) for slot in follower.finding.progress.slots] == [("", waiting.status.err)]
    assert follower.at(3600, waiting).note.endswith("(the progress deadline): waits for the operation on volume data")


def test_new_tasks_that_get_no_further_are_no_progress():
    follower = Follower(WEB)
    outcomes = [follower.at(attempt * 100, pulling(50, id=f"t{attempt}")).outcome for attempt in range(7)]
    assert outcomes == [*[WORKING] * 6, FAILED]


def test_a_crash_loop_ends_even_if_no_history_is_kept():
    follower = Follower(WEB)
    for attempt in range(6):
        assert follower.at(attempt * 100, task(RUNNING, id=f"t{attempt}")).outcome is WORKING
        assert follower.at(attempt * 100 + 3, task(TaskState.READY, id=f"t{attempt + 1}")).outcome is WORKING
    assert follower.at(605, task(TaskState.READY, id="t6")).outcome is FAILED


def test_an_update_that_retries_is_followed_through_crashes_and_ends_at_the_deadline_with_their_cause():
    service = updating(failure_action=FailureAction.RETRY, progress_deadline_seconds=60)
    follower = Follower(service, desired=2)
    tasks = [task(RUNNING, id="old", slot=2)]
    for attempt in range(7):
        new = {"service": service, "created_at": attempt}
        tasks.append(task(TaskState.FAILED, id=f"t{attempt}", desired=SHUTDOWN, err="non-zero exit (3)", **new))
        assert follower.at(attempt * 10, *tasks, task(TaskState.READY, id="next", **new)).outcome is WORKING
    last = follower.at(65, *tasks, task(TaskState.READY, id="next", **new))
    assert last.outcome is FAILED
    assert "(the progress deadline): non-zero exit (3)" in last.note


def test_tasks_that_an_earlier_update_kept_count_as_done():
    status = UpdateStatus(UpdateState.COMPLETED, started_at=1.0, completed_at=2.0)
    service = replace(a_service("web", spec_version=3), update_status=status)
    verdict = evaluate(Goal("web", "web", baseline=status), Observation(service, 1, (task(RUNNING),)), Timers(0.0), 5.0)
    assert (verdict.progress.outcome, verdict.progress.done) == (Convergence.CONVERGED, 1)


def test_a_deadline_of_zero_never_ends_the_wait():
    follower = Follower(a_service("web", update=UpdateConfig(progress_deadline_seconds=0)))
    assert [follower.at(now, pulling(1)).outcome for now in (0, 1e6)] == [WORKING, WORKING]


def test_a_service_that_gets_no_task_at_all_ends_too():
    follower = Follower(WEB)
    follower.at(0)
    assert follower.at(600).note.endswith("(the progress deadline): 0 of 1 tasks are done")


def ordered(replicas: int) -> Follower:
    service = a_service("web", replicas=replicas)
    return Follower(replace(service, spec=replace(service.spec, stable_slots=StableSlots.ORDERED)), replicas)


def running_slots(count: int) -> list[Task]:
    return [task(RUNNING, id=f"t{slot}", slot=slot) for slot in range(1, count + 1)]


def test_each_ordered_slot_has_the_whole_deadline_to_start():
    follower = ordered(5)
    for slot in range(1, 5):
        starting = task(TaskState.STARTING, id=f"t{slot}", slot=slot)
        progress = follower.at(slot * 500, *running_slots(slot - 1), starting)
        assert (progress.outcome, progress.note) == (WORKING, "each slot starts when the one below it is ready")
    assert follower.at(2600, *running_slots(3), starting).note.startswith("task web.4 made no progress")


def test_scaling_ordered_slots_down_is_followed_while_it_advances():
    follower = ordered(1)
    assert [follower.at(step * 500, *running_slots(5 - step)).outcome for step in range(4)] == [WORKING] * 4
    assert follower.at(2100, *running_slots(2)).note.endswith("removing the slots above 1, the highest first")
    assert follower.finding.progress.outcome is FAILED


def test_a_running_job_and_the_task_queued_behind_it_are_not_cut_off():
    follower = Follower(JOB, desired=2)
    queued = task(TaskState.PENDING, id="t2", slot=2, node="", err="no suitable node (insufficient resources)")
    assert [follower.at(now, task(RUNNING), queued).outcome for now in (0, 30, 10_000)] == [WORKING] * 3
    assert follower.at(20_000, task(TaskState.COMPLETE), queued).outcome is WORKING


@pytest.mark.parametrize(("max_attempts", "outcome"), [(0, FAILED), (100, WORKING)])
def test_a_job_that_is_retried_without_limit_ends_at_the_deadline(max_attempts: int, outcome: Convergence):
    follower = Follower(a_service("web", job=ReplicatedJob(1, 1), restart=RestartPolicy(max_attempts=max_attempts)))
    history: list[Task] = []
    for attempt in range(8):
        follower.at(attempt * 100, *history, task(RUNNING, id=f"t{attempt}", created_at=attempt))
        history.append(task(TaskState.FAILED, id=f"t{attempt}", created_at=attempt, desired=SHUTDOWN, err="exit 1"))
        last = follower.at(attempt * 100 + 90, *history)
    assert last.outcome is outcome


def test_a_job_can_set_its_progress_deadline():
    job = a_service("web", job=ReplicatedJob(1, 1), update=UpdateConfig(progress_deadline_seconds=30))
    validate_service_spec(job.spec)
    follower = Follower(job)
    assert [follower.at(now, pulling(0)).outcome for now in (0, 29, 30)] == [WORKING, WORKING, FAILED]


def test_a_service_waits_for_a_dependency_for_as_long_as_that_is_followed_and_otherwise_until_the_deadline():
    held = replace(a_service("web", depends_on=(Dependency("db"),)), hold=Hold("waits until db is healthy"))
    follower = Follower(held)
    assert [follower.at(now, unfinished=frozenset({"db"})).outcome for now in (0, 5000)] == [WORKING] * 2
    assert follower.at(6000).outcome is WORKING
    assert follower.at(6600).note.endswith("(the progress deadline): waits until db is healthy")


def test_during_an_update_the_managers_act_on_the_deadline_first():
    follower = Follower(updating(), desired=2)
    tasks = task(PREPARING, spec_version=2, err="cannot reach registry r"), task(RUNNING, id="t2", slot=2)
    assert [follower.at(now, *tasks).outcome for now in (0, 600, 614, 615)] == [WORKING, WORKING, WORKING, FAILED]


def test_an_update_delay_longer_than_the_deadline_is_shown_and_waited_for():
    follower = Follower(updating(delay_seconds=3600), desired=2)
    tasks = task(RUNNING, spec_version=2), task(RUNNING, id="t2", slot=2)
    assert follower.at(0, *tasks).note == "waiting 3600 s between batches (update delay)"
    assert follower.at(3600, *tasks).outcome is WORKING


def test_a_task_without_capacity_until_its_predecessor_stops_is_neither_an_error_nor_given_up():
    follower = Follower(updating(), desired=2)
    old = task(RUNNING, "stopping: running its pre-stop hook, for up to 90 s", desired=SHUTDOWN)
    new = task(TaskState.PENDING, id="t2", node="", spec_version=2, err="no suitable node (host-mode port in use)")
    follower.at(0, old, new)
    progress = follower.at(60, old, new)
    assert progress.outcome is WORKING
    assert change_lines(None, progress)[1:] == [
        "web.1: waiting for the previous task to stop: running its pre-stop hook, for up to 90 s"
    ]


def test_a_pull_is_shown_with_its_bytes_once_for_each_change():
    follower = Follower(WEB)
    first, second = follower.at(0, pulling(120)), follower.at(2, pulling(130))
    assert bars([first], width=100, height=20)[1] == "1/1: preparing pulling web:1: 120 of 260 MB"
    assert change_lines(first, second) == ["web.1: pulling web:1: 130 of 260 MB"]
    assert change_lines(second, follower.at(3, pulling(130))) == []


def test_the_waits_of_many_slots_are_summed_up():
    progress = Follower(WEB, desired=50).at(0, *(pulling(7, id=f"t{slot}", slot=slot) for slot in range(1, 51)))
    assert bars([progress], width=100, height=20)[1:] == ["50 of them: pulling web:1: 7 of 260 MB"]
    assert len(change_lines(None, progress)) == 2


def test_a_health_check_in_its_start_period_is_shown_as_a_wait_without_its_output():
    follower = Follower(WEB)
    starting = task(TaskState.STARTING, "starting: waiting for its health check (start period 60 s); last output: FAIL")
    assert change_lines(None, follower.at(0, starting)) == ["web: 0/1 running"]
    assert follower.finding.recheck_at == 2
    assert change_lines(None, follower.at(2, starting))[1:] == [
        "web.1: waiting for its health check (start period 60 s)"
    ]


@pytest.mark.parametrize(
    ("shown", "state"),
    [
        (pulling(120, since=5), "Preparing 5 seconds ago (pulling web:1: 120 of 260 MB)"),
        (task(RUNNING, "started", since=5), "Running 5 seconds ago"),
        (
            task(TaskState.READY, "prepared", desired=TaskState.READY, since=5, start_after=65),
            "Ready 5 seconds ago (waiting for the restart delay, until 00:01:05 UTC)",
        ),
    ],
)
def test_service_ps_appends_the_reason_to_the_state_and_shows_no_error(shown: Task, state: str):
    (row,) = task_rows(TaskList((shown,), {}, {}, {"web": WEB}), now=10)
    assert (row["CurrentState"], row["Error"]) == (state, "")


@pytest.mark.long
def test_service_create_fails_at_the_deadline_although_no_event_comes(pyswarm: Any, control: Any):
    def get_stuck(cluster: FakeControl) -> None:
        cluster.add(task(PREPARING, service=next(iter(cluster.services.values())), err="cannot reach registry r"))

    control.add(a_node("n1"))
    control.on_write = [get_stuck]
    flags = ("--no-resolve-image", "--name", "web", "--update-progress-deadline", "1s")
    result = pyswarm.run("service", "create", *flags, "web:1")
    assert result.status == 1
    assert "task web.1 made no progress for 1 s (the progress deadline): cannot reach registry r" in result.err


def test_a_drain_fails_when_the_node_does_not_stop_a_task(pyswarm: Any, control: Any, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(task_waits, "STOP_SLACK_SECONDS", 0.3)
    service = a_service("web", container=ContainerSpec(stop_grace_period_seconds=0.1))
    control.add(a_node("n1"), service, a_revision(service), task(RUNNING, desired=SHUTDOWN))
    result = pyswarm.run("node", "update", "--availability", "drain", "--drain-timeout", "100ms", "--wait", "n1")
    assert result.status == 1
    assert "task web.1 has not stopped on node n1 within 0.5 s: waiting for its node to stop it" in result.err
