"""A short run of `make test-lifecycle`, and runs that must find known faults when their fixes are taken out."""

from pathlib import Path

import pytest
from lib.lifecycle.plan import Plan, Step
from lib.lifecycle.run import run_plan
from lib.lifecycle.terminal import Actor

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(600)]


def plan(storage: str, *actions: str, operator: tuple[str, ...] = ()) -> Plan:
    steps = (Step(name, Actor.OPERATOR if name in operator else Actor.ADMIN, seed) for seed, name in enumerate(actions))
    return Plan(0, storage, tuple(steps))


def test_the_site_keeps_its_rows_through_commands_and_faults(tmp_path: Path):
    actions = ("deploy", "back_up", "read_marker", "move", "lose_machine", "rotate_secret", "redeploy", "lose_disk")
    report = run_plan(plan("local", *actions, operator=("deploy", "read_marker", "redeploy")), tmp_path)
    assert report.failure == "", (tmp_path / "0/transcript.txt").read_text()
    assert report.steps == len(actions)
    assert report.rows
    assert report.remedies


@pytest.mark.parametrize(
    ("fix", "actions", "violation"),
    [
        ("served-ports", ("deploy_broken",), "succeeded, and the site is down"),  # seed 0 listens on loopback
        ("recent-backups", ("back_up",), "backups of today are gone"),
        ("lost-volumes", ("lose_disk",), "the site must have the rows of backup"),
        ("newest-copy", ("deploy", "move", "lose_machine"), "the site must have the rows of the copy that a move left"),
    ],
)
def test_a_known_fault_is_found_without_its_fix(tmp_path: Path, fix: str, actions: tuple[str, ...], violation: str):
    report = run_plan(plan("local", *actions), tmp_path, without_fix=fix)
    assert violation in report.failure, (tmp_path / "0/transcript.txt").read_text()
