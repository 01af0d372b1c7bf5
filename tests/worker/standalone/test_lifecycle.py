"""The effect of exits, stops and boots under each of Docker's restart policies."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lib.runtime.standalone_containers import a_spec

from pyswarm.worker.standalone import lifecycle
from pyswarm.worker.standalone.lifecycle import LifecycleState, ObservedState, Phase, Step

UP = LifecycleState(Phase.UP, was_started=True)


def ended(exit_code: int = 0, *, after: float = 1.0, was_stopped: bool = False) -> ObservedState:
    return ObservedState(started_at=100.0, finished_at=100.0 + after, exit_code=exit_code, was_stopped=was_stopped)


@pytest.mark.parametrize(
    ("policy", "after_success", "after_failure", "after_boot", "after_stop_and_boot"),
    [
        ("no", False, False, False, False),
        ("always", True, True, True, True),
        ("unless-stopped", True, True, True, False),
        ("on-failure", False, True, False, False),
    ],
)
def test_the_restart_policy_decides_whether_a_container_starts_again(
    policy, after_success, after_failure, after_boot, after_stop_and_boot
):
    spec = a_spec(restart=policy)
    for state, is_due in (
        (lifecycle.after_exit(UP, spec, ended(0), now=0), after_success),
        (lifecycle.after_exit(UP, spec, ended(1), now=0), after_failure),
        (lifecycle.after_exit(lifecycle.stopped(UP), spec, ended(1), now=0), False),
        (lifecycle.after_exit(UP, spec, ended(1, was_stopped=True), now=0), False),
        (lifecycle.after_boot(UP, spec, ended(255)), after_boot),
        (lifecycle.after_boot(LifecycleState(Phase.DOWN), spec, ended(143, was_stopped=True)), after_boot),
        (lifecycle.after_boot(UP, spec, ended(143, was_stopped=True)), after_stop_and_boot),
        (lifecycle.after_boot(lifecycle.stopped(UP), spec, ended(143)), after_stop_and_boot),
        (lifecycle.after_boot(LifecycleState(), spec, ObservedState()), False),
    ):
        assert state.phase is (Phase.WAITING if is_due else Phase.RESTING)


def test_the_delay_doubles_up_to_a_minute_and_resets_after_a_steady_run():
    state, pauses = UP, []
    for seconds in (*[1.0] * 12, 10.0, 1.0):
        state = lifecycle.after_exit(
            lifecycle.started_by_policy(state), a_spec(restart="always"), ended(after=seconds), now=0
        )
        pauses.append(round(state.start_at, 1))
    assert pauses == [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 51.2, 60, 60, 0.1, 0.2]
    assert (state.restart_count, lifecycle.started_by_user(state).restart_count) == (14, 0)


@given(st.integers(1, 5), st.lists(st.booleans(), min_size=6, max_size=6))
def test_on_failure_retries_up_to_its_limit_whether_runs_or_starts_fail(attempts: int, starts: list[bool]):
    spec = a_spec(restart=f"on-failure:{attempts}")
    state, tried = lifecycle.after_exit(UP, spec, ended(1), now=0), 0
    while state.phase is Phase.WAITING:
        up = lifecycle.started_by_policy(state)
        failed = lifecycle.after_failed_start(up, spec, now=0, by_policy=True)
        state, tried = lifecycle.after_exit(up, spec, ended(1), now=0) if starts[tried] else failed, tried + 1
    assert tried == state.restart_count == attempts


@pytest.mark.parametrize(("now", "step"), [(1000.05, Step.PAUSE), (1000.2, Step.START), (10.0, Step.START)])
def test_setting_the_clock_back_does_not_extend_the_restart_delay(now: float, step: Step):
    assert (
        lifecycle.next_step(lifecycle.after_exit(UP, a_spec(restart="always"), ended(), now=1000), ended(), now) is step
    )


def test_a_pending_restart_is_cancelled_by_a_stop_or_by_removing_the_policy():
    waiting = lifecycle.after_exit(UP, a_spec(restart="always"), ended(), now=0)
    assert lifecycle.stopped(waiting).phase is lifecycle.after_update(waiting, a_spec()).phase is Phase.RESTING
    assert lifecycle.after_update(LifecycleState(was_started=True), a_spec(restart="always")).phase is Phase.RESTING
