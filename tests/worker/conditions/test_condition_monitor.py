"""Conditions do not flap, and a probe that hangs or fails holds up nothing else."""

import asyncio
from collections.abc import Iterable
from itertools import pairwise
from pathlib import Path

import pytest
from lib.sim.virtual_time import VirtualLoop

from pyswarm.proto.model.conditions import (
    DAEMON_DEGRADED,
    DAEMON_UNRESPONSIVE,
    DISK_FULL,
    DNS_UNAVAILABLE,
    NodeCondition,
)
from pyswarm.worker.conditions.daemons import runtime_condition, supervisor_conditions
from pyswarm.worker.conditions.debounce import ConditionHistory, active_conditions, debounce
from pyswarm.worker.conditions.monitor import ConditionMonitor, Findings, Probe

HUNG = NodeCondition(DAEMON_UNRESPONSIVE, "hung")
FULL = NodeCondition(DISK_FULL, "full")
LOGS = Path("/var/log/pyswarm")


def reported(rounds: Iterable[Findings]) -> list[Findings]:
    """Return the active conditions after each round of probes, one round per second."""
    state: dict[str, ConditionHistory] = {}
    history = []
    for now, findings in enumerate(rounds):
        state = debounce(state, findings, now=now)
        history.append(active_conditions(state))
    return history


def changes(history: list[Findings]) -> int:
    return sum(before != after for before, after in pairwise([(), *history]))


def test_short_outages_of_a_daemon_raise_nothing() -> None:
    assert changes(reported(([(HUNG,)] * 4 + [()]) * 10)) == 0


def test_a_lasting_outage_is_raised_and_cleared_after_five_seconds_each() -> None:
    assert reported([(HUNG,)] * 10 + [()] * 6) == [()] * 5 + [(HUNG,)] * 9 + [()] * 2


def test_a_full_disk_is_raised_at_once() -> None:
    assert reported([(FULL,)]) == [(FULL,)]


@pytest.mark.parametrize("period", [2, 8, 30, 55])
def test_a_flapping_condition_eventually_stays_active(period: int) -> None:
    history = reported((FULL,) if second % period == 0 else () for second in range(1000))
    assert changes(history) <= 9
    assert all(history[500:])


def test_a_condition_clears_quickly_again_after_a_quiet_time() -> None:
    flapping: list[Findings] = [(FULL,) if second % 30 == 0 else () for second in range(300)]
    assert reported([*flapping, *[()] * 200, (FULL,), *[()] * 5])[-1] == ()


def test_a_message_that_changes_with_every_probe_is_rarely_published() -> None:
    assert changes(reported((NodeCondition(DISK_FULL, str(second)),) for second in range(90))) == 3


def test_probes_that_hang_or_raise_do_not_hold_up_the_others() -> None:
    recovered = asyncio.Event()

    async def hangs(_active: set[str]) -> Findings:
        await recovered.wait()
        return ()

    async def raises(_active: set[str]) -> Findings:
        raise OSError("unreadable")

    async def finds(_active: set[str]) -> Findings:
        return (FULL,)

    async def scenario() -> None:
        monitor = ConditionMonitor([Probe("a", hangs, lambda: (HUNG,)), Probe("b", raises), Probe("c", finds)])
        async with asyncio.TaskGroup() as group:
            running = group.create_task(monitor.run())
            await asyncio.wait({running}, timeout=1)
            assert list(monitor.conditions()) == [FULL]
            await asyncio.wait({running}, timeout=10)
            assert list(monitor.conditions()) == [HUNG, FULL]
            recovered.set()
            await asyncio.wait({running}, timeout=8)
            assert list(monitor.conditions()) == [FULL]
            running.cancel()

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(scenario())


@pytest.mark.parametrize(
    ("daemon", "types"),
    [
        ("pyswarm-runtime", [DAEMON_UNRESPONSIVE]),
        ("pyswarm-names", [DNS_UNAVAILABLE]),
        ("pyswarm-manager", [DAEMON_DEGRADED]),
        ("pyswarm-engine", [DAEMON_DEGRADED]),
        ("pyswarm-worker", []),
    ],
)
@pytest.mark.parametrize("state", [{"running": True, "responding": False}, {"running": False}], ids=str)
def test_each_daemon_has_the_condition_that_fits_its_role(
    daemon: str, types: list[str], state: dict[str, bool]
) -> None:
    assert [each.type for each in supervisor_conditions({"daemons": [{"name": daemon, **state}]}, LOGS)] == types


def test_a_silent_supervisor_raises_a_condition() -> None:
    assert [each.type for each in supervisor_conditions(None, LOGS)] == [DAEMON_DEGRADED]


def test_a_runtime_that_cannot_start_is_reported_with_its_own_error_and_remedy() -> None:
    status = {"daemons": [{"name": "pyswarm-runtime", "running": False, "says": "no cgroups\nMount them."}]}
    expected = NodeCondition(DAEMON_UNRESPONSIVE, "pyswarm-runtime cannot start: no cgroups", "Mount them.")
    assert runtime_condition(status, LOGS) == expected
