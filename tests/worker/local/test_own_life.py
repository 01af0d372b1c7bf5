"""The effect of exits, stops and boots under each of Docker's restart policies."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lib.own_containers import a_spec

from pyswarm.worker.local import life
from pyswarm.worker.local.life import Phase, Seen, Standing, Step

UP = Standing(Phase.UP, was_started=True)


def ended(exit_code: int = 0, *, after: float = 1.0, was_stopped: bool = False) -> Seen:
    return Seen(started_at=100.0, finished_at=100.0 + after, exit_code=exit_code, was_stopped=was_stopped)


@pytest.mark.parametrize(
    ("policy", "after_success", "after_failure", "after_boot", "after_stop_and_boot"),
    [
        ("no", False, False, False, False),
        ("always", True, True, True, True),
        ("unless-stopped", True, True, True, False),
        ("on-failure", False, True, False, False),
    ],
)
def test_a_policy_starts_it_again(policy, after_success, after_failure, after_boot, after_stop_and_boot):
    spec = a_spec(restart=policy)
    for standing, is_due in (
        (life.after_end(UP, spec, ended(0), now=0), after_success),
        (life.after_end(UP, spec, ended(1), now=0), after_failure),
        (life.after_end(life.stopped(UP), spec, ended(1), now=0), False),
        (life.after_end(UP, spec, ended(1, was_stopped=True), now=0), False),
        (life.after_boot(UP, spec, ended(255)), after_boot),
        (life.after_boot(Standing(Phase.DOWN), spec, ended(143, was_stopped=True)), after_boot),
        (life.after_boot(UP, spec, ended(143, was_stopped=True)), after_stop_and_boot),
        (life.after_boot(life.stopped(UP), spec, ended(143)), after_stop_and_boot),
        (life.after_boot(Standing(), spec, Seen()), False),
    ):
        assert standing.phase is (Phase.WAITING if is_due else Phase.RESTING)


def test_the_pause_doubles_up_to_a_minute_and_begins_anew_after_a_steady_life():
    standing, pauses = UP, []
    for seconds in (*[1.0] * 12, 10.0, 1.0):
        standing = life.after_end(
            life.started_by_policy(standing), a_spec(restart="always"), ended(after=seconds), now=0
        )
        pauses.append(round(standing.start_at, 1))
    assert pauses == [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 51.2, 60, 60, 0.1, 0.2]
    assert (standing.restart_count, life.started_by_hand(standing).restart_count) == (14, 0)


@given(st.integers(1, 5), st.lists(st.booleans(), min_size=6, max_size=6))
def test_on_failure_tries_as_often_as_it_may_whether_lives_or_starts_fail(attempts: int, starts: list[bool]):
    spec = a_spec(restart=f"on-failure:{attempts}")
    standing, tried = life.after_end(UP, spec, ended(1), now=0), 0
    while standing.phase is Phase.WAITING:
        up = life.started_by_policy(standing)
        failed = life.after_failed_start(up, spec, now=0, by_policy=True)
        standing, tried = life.after_end(up, spec, ended(1), now=0) if starts[tried] else failed, tried + 1
    assert tried == standing.restart_count == attempts


@pytest.mark.parametrize(("now", "step"), [(1000.05, Step.PAUSE), (1000.2, Step.START), (10.0, Step.START)])
def test_a_clock_that_is_set_back_makes_no_pause_longer(now: float, step: Step):
    assert life.next_step(life.after_end(UP, a_spec(restart="always"), ended(), now=1000), ended(), now) is step


def test_a_start_that_is_due_is_called_off_by_a_stop_and_with_the_policy():
    waiting = life.after_end(UP, a_spec(restart="always"), ended(), now=0)
    assert life.stopped(waiting).phase is life.after_update(waiting, a_spec()).phase is Phase.RESTING
    assert life.after_update(Standing(was_started=True), a_spec(restart="always")).phase is Phase.RESTING
