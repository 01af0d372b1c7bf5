"""`make test-all` runs every test target, test file and benchmark."""

import json
import re
import subprocess
from pathlib import Path

import pytest
import yaml
from lib.source_checks.source import ROOT
from run_suites import Suite, load_suites

_TEST = re.compile(r"^(async )?def test_", re.MULTILINE)
_SUITES = load_suites(ROOT)
_NOT_SUITES = {
    "test-all", "test-e2e-all", "test-thorough", "coverage",  # they run suites
    "test-prerequisites", "dev", "docs", "screenshot",
}  # fmt: skip
_BENCHMARK_PARTS = {"consensus_api", "consensus_member", "operations_client", "peers_floor"}
"""Programs that a benchmark starts."""


def make(*arguments: str) -> str:
    return subprocess.run(
        ["make", "--dry-run", *arguments], cwd=ROOT, capture_output=True, text=True, check=True
    ).stdout


def test_every_test_target_is_in_a_suite():
    rules = re.findall(r"^([a-z][a-z0-9-]*):(?!=).*\n((?:[#\t].*\n)*)", make("--print-data-base", "help"), re.MULTILINE)
    targets = {name for name, recipe in rules if "test" in name or re.search(r"\t.*(PYTEST|MAKE\b|tests/)", recipe)}
    assert {"kills", "lint", "vm-test"} <= targets
    listed = {target for suite in _SUITES for target in (suite.target or suite.name, *suite.contains)}
    assert targets - listed - _NOT_SUITES - {"help"} == set()


def test_every_benchmark_is_a_suite():
    scripts = {file.stem for file in (ROOT / "tests/bench").glob("*.py") if '"__main__"' in file.read_text()}
    expected = {"bench-" + script.replace("_", "-") for script in scripts - _BENCHMARK_PARTS}
    assert {suite.name for suite in _SUITES if suite.name.startswith("bench-")} == expected


@pytest.mark.long
def test_every_test_file_is_in_a_suite(request: pytest.FixtureRequest):
    def collected(folder: Path) -> set[Path]:
        """Return the files that pytest finds in a folder that it is given."""
        files = set(folder.glob("test_*.py"))
        for child in folder.iterdir():
            if child.is_dir() and child not in apart:
                files |= collected(child)
        return files

    def selected(suite: Suite) -> set[Path]:
        commands = make(*suite.make_arguments).replace("\\\n", " ").splitlines()
        words = [word for command in commands for word in command.partition(" -m pytest ")[2].split()]
        paths = [path for word in words if word.startswith("tests") for path in ROOT.glob(word)]
        ignored = {ROOT / word.removeprefix("--ignore=") for word in words if word.startswith("--ignore=")}
        return {file for path in paths for file in (collected(path) if path.is_dir() else [path])} - ignored

    apart = request.config.pluginmanager.get_plugin(str(ROOT / "tests/conftest.py"))._APART
    # Other tests import those in tests/lib, and start those of network_volumes in a virtual machine.
    indirect = (ROOT / "tests/lib", ROOT / "tests/vm/network_volumes")
    files = [file for file in (ROOT / "tests").rglob("*.py") if not any(map(file.is_relative_to, indirect))]
    with_tests = {file for file in files if _TEST.search(file.read_text())}
    assert with_tests - {file for suite in _SUITES for file in selected(suite)} == set()


def test_one_target_runs_every_end_to_end_file_that_pytest_does_not_collect_by_its_name():
    commands = subprocess.run(
        ["make", "--dry-run", "test-e2e-all"], cwd=ROOT, capture_output=True, text=True, check=True
    ).stdout
    selected = {file for word in commands.split() if word.startswith("tests/e2e/") for file in ROOT.glob(word)}
    files = {file for file in (ROOT / "tests/e2e").rglob("*.py") if _TEST.search(file.read_text())}
    uncollected = {file for file in files if not file.name.startswith("test_")}
    assert uncollected
    assert uncollected - selected == set()


@pytest.mark.long
def test_the_scheduled_workflow_runs_each_suite(tmp_path: Path):
    jobs = yaml.safe_load((ROOT / ".github/workflows/scheduled.yml").read_text())["jobs"]
    environment = {"PATH": "/usr/bin", "GITHUB_OUTPUT": str(tmp_path / "output")}
    subprocess.run(["sh", "-ec", jobs["list"]["steps"][-1]["run"]], cwd=ROOT, env=environment, check=True)
    (line,) = (tmp_path / "output").read_text().splitlines()
    assert json.loads(line.removeprefix("suites=")) == [suite.name for suite in _SUITES if not suite.needs]
