"""When a dead task's slot gets a new one, from what is stored alone."""

import pytest
from lib.managers.migration import with_attempts
from lib.specs.builders import a_service, a_service_spec, a_task
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.core.orchestrator.restart import delay_of, restart_after_exit
from pyswarm.manager.core.orchestrator.slots import slots_of
from pyswarm.proto.model.objects import FIRST_START_LABEL, Task, TaskStatus
from pyswarm.proto.model.spec import GlobalMode, RestartPolicy, ServiceMode
from pyswarm.proto.model.states import RestartCondition, TaskState

WEB = a_service("web")


def dead(number: int, *, at: float, ran: float = 1.0, state: TaskState = TaskState.FAILED, version: int = 1) -> Task:
    task = a_task(f"t{number}", service=WEB, slot=1, node="n1", state=state)
    status = TaskStatus(state=state, timestamp=at, running_at=at - ran if ran else 0.0)
    return replace(task, status=status, created_at=at - ran - 1.0, spec_version=version)


def waits(policy: RestartPolicy, *tasks: Task) -> float | None:
    """How long after the last one's death the next task starts."""
    last = tasks[-1]
    service = replace(WEB, spec=replace(WEB.spec, task_template=replace(WEB.spec.task_template, restart_policy=policy)))
    verdict = restart_after_exit(
        service, slots_of(service, with_attempts(service, tasks))[1].newest, now=last.status.timestamp
    )
    return None if verdict.start_after is None else verdict.start_after - last.status.timestamp


@pytest.mark.parametrize(("crashes", "seconds"), [(1, 5), (2, 10), (3, 20), (4, 40), (5, 60), (9, 60)])
def test_a_crash_loop_waits_twice_as_long_each_time_up_to_a_limit(crashes: int, seconds: float):
    assert waits(RestartPolicy(), *(dead(n, at=1000.0 + 100 * n) for n in range(crashes))) == seconds


@pytest.mark.parametrize("is_global", [False, True])
@pytest.mark.parametrize(("offset", "seconds"), [(600, 600), (-600, 0), (10**6, 3600), (None, 0)])
def test_a_first_task_waits_for_its_label_but_no_longer_than_the_restart_delay(is_global, offset, seconds):
    world, spec = World(nodes=1), a_service_spec("web")
    start = world.clock.now()
    spec = replace(
        spec,
        labels={FIRST_START_LABEL: "soon" if offset is None else f"{start + offset:.0f}"},
        mode=ServiceMode(global_mode=GlobalMode()) if is_global else spec.mode,
        task_template=replace(spec.task_template, restart_policy=RestartPolicy(delay_seconds=3600)),
    )
    world.create(spec)
    while not world.running("web"):
        assert world.round() is not None
    assert world.clock.now() - start == pytest.approx(seconds, abs=30)


def test_a_policy_without_delay_restarts_at_once_and_backs_off_all_the_same():
    crashes = [dead(n, at=1000.0 + 100 * n) for n in range(3)]
    assert waits(RestartPolicy(delay_seconds=0), crashes[0]) == 0
    assert waits(RestartPolicy(delay_seconds=0), *crashes) == 4


def test_a_task_that_ran_for_long_is_no_crash_loop():
    crashes = [dead(n, at=1000.0 + 200 * n) for n in range(3)]
    assert waits(RestartPolicy(), *crashes, dead(4, at=2000.0, ran=61.0)) == 5


def test_a_task_that_was_stopped_or_is_of_another_version_resets_the_backoff():
    crashes = [dead(n, at=1000.0 + 100 * n) for n in range(3)]
    assert waits(RestartPolicy(), *crashes, dead(4, at=1400.0, version=2)) == 5
    stopped = dead(4, at=1400.0, state=TaskState.SHUTDOWN)
    assert waits(RestartPolicy(), *crashes, stopped, dead(5, at=1500.0)) == 5


def test_back_off_can_be_turned_off():
    crashes = [dead(n, at=1000.0 + 100 * n) for n in range(5)]
    assert waits(RestartPolicy(max_delay_seconds=0), *crashes) == 5


def test_a_delay_longer_than_the_limit_stays_what_it_is():
    assert delay_of(RestartPolicy(delay_seconds=300), 4) == 300


def test_a_new_leader_goes_on_with_a_delay_that_has_begun():
    """Swarm mistake 23: it is counted from the death, not from when the leader noticed it."""
    task = dead(1, at=1000.0)
    assert restart_after_exit(WEB, task, now=1003.0).start_after == 1005.0
    assert restart_after_exit(WEB, task, now=1009.0).start_after == 1009.0


MONTH = 30 * 24 * 3600.0


@pytest.mark.parametrize("is_decided", [False, True])
def test_a_restart_does_not_wait_for_a_timestamp_from_a_wrong_clock(is_decided: bool):
    world = World(nodes=1)
    world.create(a_service_spec("web"))
    world.settle()
    world.clock.advance(MONTH)
    world.fail(world.running("web")[0])
    if is_decided:
        world.round()
    world.clock.advance(-MONTH)
    set_right = world.clock.now()
    while not world.running("web"):
        assert world.round() is not None
    assert world.clock.now() - set_right < 60


@pytest.mark.parametrize("behind_seconds", [2.0, MONTH])
def test_what_has_ended_for_good_is_not_started_again_by_a_leader_whose_clock_is_behind(behind_seconds: float):
    """The slot's task of before seemed to be the newer one, so each that was put in its place was taken for none."""
    spec = a_service_spec("web", restart=RestartPolicy(condition=RestartCondition.NONE))
    world = World(nodes=1)
    world.create(spec)
    world.settle()
    world.fail(world.running("web")[0])
    world.settle()
    world.clock.advance(-behind_seconds)
    world.broken.add("web:2")
    container = replace(spec.task_template.container_spec, image="web:2")
    world.update(replace(spec, task_template=replace(spec.task_template, container_spec=container)))
    world.settle()
    assert [task.spec_version for task in world.tasks("web")].count(2) == 1


@pytest.mark.parametrize(
    ("policy", "state", "restarts"),
    [
        (RestartPolicy(condition=RestartCondition.NONE), TaskState.FAILED, False),
        (RestartPolicy(condition=RestartCondition.ON_FAILURE), TaskState.COMPLETE, False),
        (RestartPolicy(condition=RestartCondition.ON_FAILURE), TaskState.REJECTED, True),
        (RestartPolicy(condition=RestartCondition.ANY), TaskState.COMPLETE, True),
    ],
)
def test_the_restart_condition_decides_whether_a_task_restarts(policy: RestartPolicy, state: TaskState, restarts: bool):
    assert (waits(policy, dead(1, at=1000.0, state=state)) is not None) == restarts


def test_attempts_are_counted_within_the_window_from_what_is_kept():
    """Swarm mistake 24: the history is in the store, so a new leader counts the same."""
    policy = RestartPolicy(max_attempts=2, window_seconds=100)
    old = [dead(n, at=1000.0 + n) for n in range(3)]
    assert waits(policy, *old) is None
    assert waits(policy, *old, dead(4, at=2000.0)) is not None, "those of long ago no longer count"
    assert waits(replace(policy, window_seconds=0), *old, dead(4, at=2000.0)) is None
