"""Slow processes are distinguished from hung ones by what they did while their event loop was unresponsive."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from pyswarm.worker.supervisor.hang_detection import (
    Evidence,
    Hang,
    Probe,
    RunState,
    Sample,
    SocketState,
    Verdict,
    accumulate,
    evaluate,
)

Behaviour = Callable[[int], dict[str, Any]]
"""The fields of the sample taken in a given second."""

MIB = 1 << 20


def verdicts(
    behaviour: Behaviour,
    seconds: int,
    *,
    probe: Probe = Probe.STARTING,
    has_started: bool = True,
    limit_factor: float = 1,
) -> list[Verdict]:
    """Return the verdict for each second from 0 on. By default the process sleeps and its heartbeat stands still."""
    samples = [
        replace(Sample(at=second, state=RunState.SLEEPING, heartbeat=7), **behaviour(second))
        for second in range(seconds + 1)
    ]
    evidence = Evidence(last=samples[0], has_started=has_started)
    results = [evaluate(evidence)]
    for sample in samples[1:]:
        evidence = accumulate(evidence, sample, probe)
        results.append(evaluate(evidence, limit_factor=limit_factor))
    return results


def first_hang(behaviour: Behaviour, seconds: int = 300, **options: Any) -> tuple[int, Hang] | None:
    results = enumerate(verdicts(behaviour, seconds, **options))
    return next(((second, verdict.hang) for second, verdict in results if verdict.hang), None)


def computing(share: float, **more: Any) -> Behaviour:
    return lambda second: {
        "state": RunState.RUNNABLE,
        "has_runnable_thread": True,
        "cpu_seconds": second * share,
        "run_queue_seconds": second * (1 - share),
        **more,
    }


def test_a_daemon_whose_loop_runs_responds_however_busy_it_is():
    assert set(verdicts(lambda second: computing(1)(second) | {"heartbeat": second // 3}, 1000)) == {Verdict()}


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        (RunState.STOPPED, (10, Hang.STOPPED)),
        (RunState.FROZEN, (10, Hang.FROZEN)),
        (RunState.SLEEPING, (10, Hang.BLOCKED)),
        (RunState.POLLING, (10, Hang.BLOCKED)),
        (RunState.UNINTERRUPTIBLE, (20, Hang.UNINTERRUPTIBLE)),
    ],
)
def test_a_silent_daemon_that_does_nothing_is_reported_and_then_hung(state: RunState, expected: tuple[int, Hang]):
    assert first_hang(lambda _: {"state": state}) == expected
    problems = [verdict.problem for verdict in verdicts(lambda _: {"state": state}, 4)]
    assert problems == ["", "", "", "", expected[1].value]


def test_load_does_not_excuse_a_stopped_daemon_and_only_delays_the_verdict_on_a_deadlock():
    load = {"cpu_pressure_percent": 100, "io_pressure_percent": 100}
    assert first_hang(lambda _: {"state": RunState.STOPPED, **load}) == (10, Hang.STOPPED)
    assert first_hang(lambda _: load) == (20, Hang.BLOCKED)


def test_a_deadlock_is_hung_although_other_threads_wake_up_and_write():
    def behaviour(second: int) -> dict[str, Any]:
        return {"cpu_seconds": second / 100, "voluntary_switches": second * 200, "disk_bytes": second}

    assert first_hang(behaviour) == (11, Hang.BLOCKED)


def test_an_endless_loop_is_hung_after_its_cpu_time_not_after_elapsed_time():
    assert first_hang(computing(1, resident_bytes=60 * MIB)) == (19, Hang.SPINNING)
    assert first_hang(computing(1 / 8)) == (120, Hang.SPINNING)


def test_a_daemon_that_gets_no_cpu_is_reported_and_left_alone():
    assert verdicts(computing(0), 500)[-1] == Verdict("is busy or overloaded")
    assert first_hang(lambda second: {"run_queue_seconds": second}, 500) is None


def test_a_daemon_that_waits_for_a_slow_disk_is_left_alone():
    waits = {"state": RunState.UNINTERRUPTIBLE}
    assert first_hang(lambda second: waits | {"disk_bytes": second * 4096}, 500) is None
    assert first_hang(lambda second: waits | {"voluntary_switches": second}, 500) is None
    assert first_hang(lambda _: waits | {"io_pressure_percent": 90}, 110) is None


def test_a_manager_may_take_minutes_to_load_a_large_snapshot():
    assert first_hang(lambda second: computing(1, resident_bytes=second * 20 * MIB)(second), 200) is None


def test_progress_does_not_excuse_a_missing_heartbeat_forever():
    assert first_hang(lambda second: computing(1, resident_bytes=second * 20 * MIB)(second), 700) == (
        600,
        Hang.SPINNING,
    )


def test_the_limit_factor_extends_the_cpu_limit_but_not_the_one_for_a_stopped_daemon():
    assert first_hang(computing(1), limit_factor=4) == (60, Hang.SPINNING)
    assert first_hang(lambda _: {"state": RunState.STOPPED}, limit_factor=4) == (10, Hang.STOPPED)


@pytest.mark.parametrize("jump_seconds", [3600, -3600])
def test_a_stall_of_the_supervisor_or_a_clock_jump_is_not_held_against_a_daemon(jump_seconds: int):
    assert set(verdicts(lambda second: {"at": second + jump_seconds * (second >= 2)}, 4)) == {Verdict()}


def test_separate_stalls_do_not_add_up():
    assert first_hang(lambda second: {"heartbeat": second // 9}) is None


def test_a_daemon_that_idles_without_opening_its_socket_has_hung_while_starting():
    def waiting(second: int) -> dict[str, Any]:
        return {"heartbeat": second, "socket": SocketState.AWAITED}

    assert first_hang(waiting, has_started=False) == (20, Hang.NOT_STARTED)
    working = verdicts(lambda second: waiting(second) | {"cpu_seconds": second / 2}, 300, has_started=False)
    assert (working[14], working[300]) == (Verdict(), Verdict("is still starting"))


def test_a_daemon_that_blocks_before_its_loop_starts_is_hung():
    assert first_hang(lambda _: {"heartbeat": None}, has_started=False) == (10, Hang.BLOCKED)


def test_a_daemon_that_is_stopped_while_it_starts_is_reported_before_it_is_replaced():
    assert verdicts(lambda _: {"state": RunState.STOPPED}, 4, has_started=False)[4] == Verdict(Hang.STOPPED.value)


def test_a_deleted_socket_is_a_hang():
    assert first_hang(lambda second: {"heartbeat": second, "socket": SocketState.LOST}) == (4, Hang.SOCKET_LOST)


@pytest.mark.long
@pytest.mark.parametrize(
    "behaviour",
    [lambda _: {"state": RunState.POLLING}, computing(1), lambda second: {"voluntary_switches": second}],
    ids=["idle", "busy", "waking"],
)
def test_an_adopted_daemon_without_a_heartbeat_responds_while_its_main_thread_runs(behaviour: Behaviour):
    results = verdicts(lambda second: behaviour(second) | {"heartbeat": None}, 1000, probe=Probe.ADOPTED)
    assert set(results) == {Verdict()}


def test_an_adopted_daemon_without_a_heartbeat_can_still_be_found_stopped():
    stopped = {"heartbeat": None, "state": RunState.STOPPED}
    assert first_hang(lambda _: stopped, probe=Probe.ADOPTED) == (10, Hang.STOPPED)


def test_a_spawner_is_hung_if_it_computes_without_ever_waiting():
    spinning = computing(1, heartbeat=None)
    assert first_hang(spinning, probe=Probe.SPAWNER) == (15, Hang.SPINNING)
    assert first_hang(lambda second: spinning(second) | {"voluntary_switches": second}, probe=Probe.SPAWNER) is None
