"""A fixed plan of `make test-lifecycle` with alerts, notifications, reboots and a floating address."""

from pathlib import Path

import pytest
from lib.lifecycle.plan import Plan, Step
from lib.lifecycle.run import run_plan
from lib.lifecycle.terminal import Actor

pytestmark = pytest.mark.exhaustive

ADMIN_ONLY_ACTIONS = ("notify", "change_floating_address", "reboot_nodes")
STEPS = (
    Step("list_alerts", Actor.OPERATOR, 0),
    *(Step(action, Actor.OPERATOR, 0) for action in ADMIN_ONLY_ACTIONS),
    Step("notify", Actor.ADMIN, 0),
    Step("change_floating_address", Actor.ADMIN, 0),
    Step("reboot_nodes", Actor.ADMIN, 3),  # this seed reboots all nodes, and so the address's holder
    Step("lose_machine", Actor.ADMIN, 0),
    Step("list_alerts", Actor.ADMIN, 0),
    Step("change_floating_address", Actor.ADMIN, 3),  # this seed removes the address
)


@pytest.mark.timeout(1200)
def test_a_site_keeps_its_rows_and_its_address_through_reboots(tmp_path: Path) -> None:
    report = run_plan(Plan(0, "local", STEPS), tmp_path)
    assert report.failure == "", (tmp_path / "0/transcript.txt").read_text()
    assert report.steps == len(STEPS)
    assert report.rows
