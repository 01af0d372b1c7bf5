"""Which histories of a container with a restart policy count as a restart loop."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from pyswarm.proto.model.standalone import StandaloneRestartPolicy, StandaloneSpec
from pyswarm.proto.v1.usage_pb2 import RestartingContainer
from pyswarm.worker.standalone import lifecycle
from pyswarm.worker.standalone.journal import ContainerRecord, Journal
from pyswarm.worker.standalone.lifecycle import LifecycleState, ObservedState, Phase
from pyswarm.worker.standalone.restart_loops import WINDOW_SECONDS, keeps_restarting, restart_times
from pyswarm.worker.standalone.table import Table

SPEC = StandaloneSpec(restart=StandaloneRestartPolicy("always"))


def after_runs(count: int, *, seconds: float, exit_code: int) -> tuple[LifecycleState, tuple[float, ...], float]:
    """Return the state of a container that runs again after so many runs, its restart times, and the time."""
    state, times, now = LifecycleState(Phase.UP), (), 1.0
    for _ in range(count):
        observed = ObservedState(started_at=now, finished_at=now + seconds, exit_code=exit_code)
        waiting = lifecycle.after_exit(state, SPEC, observed, now=observed.finished_at)
        times = restart_times(times, state, waiting, exit_code=exit_code, now=observed.finished_at)
        state, now = lifecycle.started_by_policy(waiting), waiting.start_at
    return state, times, now


@pytest.mark.parametrize(
    ("count", "seconds", "exit_code", "expected"),
    [
        (44, 0.1, 1, True),
        (44, 0.1, 0, True),
        (44, 11, 1, True),
        (4, 200, 137, True),
        (8, 0.1, 1, False),
        (44, 60, 0, False),
        (44, 3600, 1, False),
    ],
)
def test_a_history(count: int, seconds: float, exit_code: int, expected: bool):
    state, times, now = after_runs(count, seconds=seconds, exit_code=exit_code)
    assert keeps_restarting(state, times, now=now) is expected
    assert len(times) <= 4


def test_the_loop_ends_with_a_stop_a_manual_start_or_a_long_run():
    state, times, now = after_runs(44, seconds=0.1, exit_code=1)
    assert not keeps_restarting(lifecycle.stopped(state), times, now=now)
    assert not keeps_restarting(state, times, now=now + WINDOW_SECONDS)
    assert restart_times(times, state, lifecycle.started_by_user(state), exit_code=1, now=now) == ()


def test_a_new_worker_recognizes_the_loop_by_its_delay():
    state, _, now = after_runs(44, seconds=0.1, exit_code=1)
    waiting = lifecycle.after_exit(state, SPEC, ObservedState(started_at=now, finished_at=now, exit_code=1), now=now)
    assert keeps_restarting(waiting, (), now=now)


def test_the_table_reports_a_loop_with_its_last_exit_status(tmp_path: Path):
    table = Table(Journal(tmp_path))
    entry = table.add(ContainerRecord("id", "host", replace(SPEC, name="db"), LifecycleState(Phase.UP)))
    entry.is_created, entry.observed = True, ObservedState(exit_code=3)
    assert table.restarting() == []
    for _ in range(44):
        table.set_state(entry, lifecycle.after_exit(entry.state, SPEC, entry.observed, now=0))
    entry.observed = ObservedState()
    assert table.restarting() == [RestartingContainer(name="db", restart_count=44, exit_code=3)]
