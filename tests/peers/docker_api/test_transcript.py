"""The comparison with dockerd's answers can fail, and every scenario has its recording. `run.py` plays them."""

import re
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent
sys.path.insert(0, str(HERE))

from differences import Difference  # noqa: E402
from transcript import answer_of, from_text, to_text, unexplained  # noqa: E402

sys.path.remove(str(HERE))

VERSION = r"\d+\.\d+\.\d+"


def test_only_ids_and_times_are_ignored():
    dockers = answer_of(f"{'a' * 64}  2026-01-02T03:04:05.6Z up\n", "", 0)
    assert not unexplained("ps", dockers, answer_of(f"{'b' * 64} 2027-01-01T00:00:00Z up\n", "", 0), ())
    for other in (answer_of("ID TIME down", "", 0), answer_of("", "ID TIME up", 0), answer_of("ID TIME up", "", 1)):
        assert unexplained("ps", dockers, other, ())


def test_a_clients_cancellation_of_its_own_wait_is_ignored_but_not_a_wait_that_fails():
    logged = 'time="2026-01-02T03:04:05Z" level=error msg="error waiting for container: {}"'
    assert answer_of("", logged.format("context canceled"), 125) == ("= 125",)
    assert answer_of("", logged.format("unexpected EOF"), 125) != ("= 125",)


def test_an_error_may_extend_dockers_message_but_not_replace_it():
    assert not unexplained("rm", ("! Error: No such x",), ("! Error: No such x. List them.",), ())
    assert unexplained("rm", ("! Error: No such x",), ("! Error: No such xy",), ())


def test_a_difference_applies_only_to_its_own_command():
    listed = [Difference("^inspect", r"^\| Path.*", "")]
    assert not unexplained("inspect", ("| Path=a",), (), listed)
    assert unexplained("ps", ("| Path=a",), (), listed) == ["- | Path=a"]


@pytest.mark.parametrize(
    "scenario", sorted([*HERE.glob("scenarios/*.sh"), *HERE.glob("tools/*.sh")]), ids=lambda path: path.stem
)
def test_a_scenarios_recording_is_up_to_date(scenario: Path):
    text = (HERE / "recorded" / f"{scenario.stem}.txt").read_text()
    commands, recording = from_text(text)
    assert commands == [line for line in scenario.read_text().splitlines() if line and not line.startswith("#")]
    assert from_text(to_text(commands, recording)) == (commands, recording)


@pytest.mark.parametrize("scenario", sorted(HERE.glob("tools/*.sh")), ids=lambda path: path.stem)
def test_every_command_of_a_tool_succeeded_on_dockerd(scenario: Path):
    lines = (HERE / "recorded" / f"{scenario.stem}.txt").read_text().splitlines()
    assert not [line for line in lines if line.startswith("= ") or line == "| waited in vain"]


@pytest.mark.parametrize("scenario", sorted(HERE.glob("tools/*.sh")), ids=lambda path: path.stem)
def test_the_manual_names_the_versions_that_a_tools_scenario_runs_or_replays(scenario: Path):
    page = (HERE.parents[2] / "docs/reference/untested.md").read_text()
    run, _, replayed = page.partition("## Docker's clients")[2].partition("never been run")
    headline = scenario.read_text().splitlines()[0]
    if headline.startswith("# Replays"):
        versions, table = re.findall(VERSION, headline), replayed
    else:
        recording = (HERE / "recorded" / f"{scenario.stem}.txt").read_text()
        versions, table = " ".join(re.findall(rf"(?m)^\| ((?:{VERSION} ?)+)$", recording)).split(), run
    assert versions
    assert set(versions) <= set(re.findall(VERSION, table))
