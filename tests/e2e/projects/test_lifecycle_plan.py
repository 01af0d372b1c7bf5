"""A fixed plan of `make test-lifecycle` with each action of a Compose project, and faults between them."""

from pathlib import Path

import pytest
from lib.lifecycle.plan import Plan, Step
from lib.lifecycle.project import PROJECT
from lib.lifecycle.run import run_plan
from lib.lifecycle.terminal import Actor

pytestmark = pytest.mark.exhaustive

STEPS = (
    Step("up_edited", Actor.OPERATOR, 0),
    Step("protect_route", Actor.OPERATOR, 0),
    Step("rotate_password", Actor.OPERATOR, 4),  # seed 4 changes the file and runs `up`
    Step("move", Actor.ADMIN, 0),
    Step("up_unchanged", Actor.OPERATOR, 0),
    Step("read_marker_in_images", Actor.ADMIN, 0),
    Step("read_marker_in_images", Actor.OPERATOR, 0),
    Step("up_with_other_data", Actor.OPERATOR, 5),
    Step("preview", Actor.OPERATOR, 0),
    Step("up_broken", Actor.OPERATOR, 0),  # seed 0 pauses the update, whose usual remedy is a rollback
    Step("up_interrupted", Actor.OPERATOR, 0),
    Step("lose_disk", Actor.ADMIN, 0),
    Step("up_and_roll_back", Actor.OPERATOR, 0),
    Step("down_and_up", Actor.OPERATOR, 0),
)


@pytest.mark.timeout(900)
def test_a_project_keeps_its_rows_through_up_down_and_faults(tmp_path: Path) -> None:
    report = run_plan(Plan(0, PROJECT, STEPS), tmp_path)
    assert report.failure == "", (tmp_path / "0/transcript.txt").read_text()
    assert report.steps == len(STEPS)
    assert report.rows
