"""Every end-to-end test is run by CI or by the scheduled workflow."""

import re
import subprocess

import yaml
from lib.source import ROOT

_TEST = re.compile(r"^(async )?def test_", re.MULTILINE)


def test_one_target_runs_every_end_to_end_file_that_pytest_does_not_collect_by_its_name():
    commands = subprocess.run(
        ["make", "--dry-run", "test-e2e-all"], cwd=ROOT, capture_output=True, text=True, check=True
    ).stdout
    selected = {file for word in commands.split() if word.startswith("tests/e2e/") for file in ROOT.glob(word)}
    files = {file for file in (ROOT / "tests/e2e").rglob("*.py") if _TEST.search(file.read_text())}
    uncollected = {file for file in files if not file.name.startswith("test_")}
    assert uncollected
    assert uncollected - selected == set()


def test_the_scheduled_workflow_calls_the_long_suites():
    workflow = yaml.safe_load((ROOT / ".github/workflows/scheduled.yml").read_text())
    targets = workflow["jobs"]["suite"]["strategy"]["matrix"]["target"]
    assert {"test-e2e-all", "test-lifecycle", "test-platforms", "test-soak", "test-thorough"} <= set(targets)
    subprocess.run(["make", "--dry-run", *targets], cwd=ROOT, capture_output=True, check=True)
