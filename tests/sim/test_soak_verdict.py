"""The soak's verdict tells leaks from sawteeth, noise and things that fill up to a bound."""

import json
import os
import socket
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path
from random import Random

import pytest
from lib.soak.journal import Journal, read_journal
from lib.soak.removed_fixes import REMOVED_FIXES
from lib.soak.report import report
from lib.soak.rules import MIB, rule_of
from lib.soak.sampler import expected_connections
from lib.soak.verdict import Outcome, Reading, Rule, judge, judge_series
from lib.source_checks.source import ROOT

from pyswarm.deploy.lab.machine import CommandFailed

CYCLES = range(1, 51)


def readings_of(values: Iterable[int], *, gauge: str = "open files", life: str = "") -> list[Reading]:
    return [Reading(cycle, "m1", "pyswarm-worker", gauge, value, life) for cycle, value in enumerate(values, 1)]


def outcome_of(values: Iterable[int], **rule: int) -> Outcome:
    return judge_series(readings_of(values), Rule(**rule)).outcome


@pytest.mark.parametrize(
    "values",
    [
        list(CYCLES),
        [cycle // 10 for cycle in CYCLES],
        [cycle + 3 * (cycle % 7) for cycle in CYCLES],
        [max(0, cycle - 25) for cycle in CYCLES],
        list(range(9)),
    ],
    ids=["each cycle", "every tenth cycle", "under a sawtooth", "from the middle on", "in a short run"],
)
def test_growth_is_a_leak(values: list[int]):
    assert outcome_of(values) is Outcome.LEAK


@pytest.mark.parametrize(
    "values",
    [
        [min(cycle, 28) for cycle in CYCLES],
        [min(cycle, 28) * 100 + cycle // 13 for cycle in CYCLES],
        [10 + 5 * (cycle > 35) for cycle in CYCLES],
        *([(cycle + phase) % period for cycle in CYCLES] for period in (2, 7, 11) for phase in range(period)),
    ],
)
def test_a_cache_that_fills_a_single_step_and_a_sawtooth_are_steady(values: list[int]):
    assert outcome_of(values) is Outcome.STEADY


def test_work_in_progress_neither_looks_like_a_leak_nor_hides_one():
    for seed in range(200):
        random = Random(seed)
        extras = [random.choice((0, 0, 1, 3, 10)) for _ in CYCLES]
        assert outcome_of(extras) is Outcome.STEADY
        assert outcome_of(cycle + extra for cycle, extra in zip(CYCLES, extras, strict=True)) is Outcome.LEAK


def test_scatter_is_no_leak():
    random = Random(0)
    assert {outcome_of(random.randrange(10**6) for _ in CYCLES) for _ in range(1000)} == {Outcome.STEADY}


def test_a_short_series_must_rise_by_more():
    assert outcome_of(cycle // 2 for cycle in range(9)) is Outcome.STEADY
    assert outcome_of(range(9), short_noise=2) is Outcome.STEADY


def test_only_rises_above_the_noise_count():
    assert (outcome_of(CYCLES, noise=11), outcome_of(CYCLES, noise=10)) == (Outcome.STEADY, Outcome.LEAK)


def test_a_series_may_fill_up_to_its_bound_but_not_stay_above_it():
    assert outcome_of(CYCLES, bound=50) is Outcome.FILLING
    assert outcome_of(CYCLES, bound=40) is Outcome.OVER_BOUND
    assert outcome_of([0, 0, 9, 9, *[0] * 20], bound=5) is Outcome.OVER_BOUND
    assert outcome_of([0, 0, 9, *[0] * 20], bound=5) is Outcome.STEADY


def test_a_restart_does_not_hide_a_leak():
    readings = [*readings_of(range(20), life="1"), *readings_of(range(20), life="2"), *readings_of(range(5), life="3")]
    assert [finding.outcome for finding in judge(readings, rule_of)] == [Outcome.LEAK, Outcome.LEAK, Outcome.TOO_SHORT]


@pytest.mark.parametrize(("events_max", "outcome"), [(16_384, Outcome.STEADY), (3000, Outcome.LEAK)])
def test_a_managers_watch_history_explains_growth_only_while_it_fills(events_max: int, outcome: Outcome):
    readings = [
        Reading(cycle, "m1", "pyswarm-manager", "memory", cycle * MIB // 2, "1", min(cycle * 300, events_max))
        for cycle in CYCLES
    ]
    assert [finding.outcome for finding in judge(readings, rule_of)] == [outcome]


def test_only_two_connections_of_each_node_are_expected():
    with socket.create_server(("127.0.0.1", 0)) as server, ExitStack() as clients:
        address = server.getsockname()
        for source in ["127.0.0.2", *["127.0.0.3"] * 5]:
            clients.enter_context(socket.create_connection(address, source_address=(source, 0)))
        assert expected_connections(os.getpid(), address[1]) == 1 + 2


def record(path: Path, values: Iterable[int], **required: int) -> Journal:
    journal = Journal(path, profile="short", planned_cycles=9, required=required)
    for reading in readings_of(values):
        journal.cycle = reading.cycle
        journal.end_cycle([reading], {}, day=0, seconds=0)
    return journal


def test_a_run_passes_only_if_it_is_complete_and_steady(tmp_path: Path):
    def has_passed(values: Iterable[int], **required: int) -> bool:
        record(tmp_path / "samples", values, **required)
        return report(read_journal(tmp_path / "samples"))[1]

    assert has_passed([5] * 9)
    assert not has_passed(range(9))
    assert not has_passed([5] * 8)
    assert not has_passed([5] * 9, renewals=1)


def test_a_failed_deploy_fails_the_run_and_a_lack_of_space_is_named(tmp_path: Path):
    journal = record(tmp_path / "samples", [5] * 9)
    with journal.attempt("deploys"):
        raise CommandFailed("write failed: No space left on device")
    with (tmp_path / "samples").open("a") as file:
        file.write('{"progress": {"cyc')  # the run was killed here
    text, has_passed = report(read_journal(tmp_path / "samples"))
    assert not has_passed
    assert "FAILED FOR LACK OF SPACE in cycle 9: deploys" in text
    assert json.loads(text.splitlines()[-1])["failures for lack of space"] == 1


@pytest.mark.parametrize("name", REMOVED_FIXES)
def test_each_known_leak_can_still_be_put_back(name: str):
    for path, text, _ in REMOVED_FIXES[name]:
        assert (ROOT / path).read_text().count(text) == 1
