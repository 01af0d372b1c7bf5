"""CI, the release check or the nightly suites run each test target and benchmark. CI has each feature's journey."""

import json
import re
import subprocess
from pathlib import Path

import pytest
import yaml
from lib.source_checks.source import ROOT, files_of_tests
from run_suites import load_tables

_TABLES = load_tables(ROOT)
_SUITES = [suite for table in _TABLES.values() for suite in table]
_NOT_SUITES = {
    "release-check", "test-nightly", "coverage",  # they run other targets' tests
    "test-compose-projects",  # needs projects that are checked out by hand
    "test-prerequisites", "dev", "docs", "screenshot", "help",
}  # fmt: skip
_BENCHMARK_PARTS = {
    "consensus_api",
    "consensus_member",
    "image_peers",
    "operations_client",
    "shared_base",
    "usage_cost",
}
"""Programs that a benchmark starts."""
_OTHER_FEATURES = {
    "services", "networks", "secrets", "jobs", "images", "exec", "users", "root rotation", "autolock", "failover",
    "projects", "manifests", "migration", "synchronous standby", "floating address", "dashboard", "upgrade",
    "Docker Engine workers", "doctor", "a lab without root",
}  # fmt: skip
"""Those that are not a folder of manager/features."""


def make(*arguments: str) -> str:
    return subprocess.run(
        ["make", "--dry-run", *arguments], cwd=ROOT, capture_output=True, text=True, check=True
    ).stdout


def test_every_test_target_is_in_ci_or_in_a_suite():
    rules = re.findall(r"^([a-z][a-z0-9-]*):(?!=).*\n((?:[#\t].*\n)*)", make("--print-data-base", "help"), re.MULTILINE)
    targets = {name for name, recipe in rules if "test" in name or re.search(r"\t.*(PYTEST|MAKE\b|tests/)", recipe)}
    assert {"nemesis", "lint", "vm-test"} <= targets
    listed = {suite.make_target for suite in _SUITES}
    in_ci = set(re.findall(r"^step (\S+)", (ROOT / ".ci/run").read_text(), re.MULTILINE))
    assert targets - listed - in_ci - _NOT_SUITES == set()


def test_every_suite_names_a_target_and_tests_that_exist():
    make(*{suite.make_target for suite in _SUITES}, "TESTS=tests/e2e")
    assert [path for suite in _SUITES for path in suite.tests.split() if not (ROOT / path).exists()] == []


@pytest.mark.parametrize(
    ("tests", "program", "is_prepared"),
    [
        ("tests/e2e/volumes/test_stores.py", "backup_stores.py", True),
        ("tests/cloud", "qemu-system-x86", True),
        ("tests/worker/volumes", "backup_stores.py", False),
    ],
)
def test_a_folders_own_prerequisites_are_installed_only_for_it(tests: str, program: str, is_prepared: bool):
    assert (program in make("test-all", f"TESTS={tests}")) == is_prepared


def test_every_script_that_may_mount_runs_in_a_mount_namespace_of_its_own():
    recipes = (ROOT / "Makefile").read_text() + (ROOT / "tests/suites.mk").read_text()
    unwrapped = set(re.findall(r"(?<!run_with_cleanup\.py )\$\(PY\) tests/(\S+)\.py", recipes))
    isolate_themselves = {"run_with_cleanup", "run_suites", "run_on_cgroup2", "e2e/soak", "mutation/run"}
    start_no_daemon = {
        "sim/run", "sim/run_cluster", "sim/mutations", "coverage_report", "architecture/client_types",
        "peers/docker_api/fields", "lib/kubernetes/manifest_tools", "lib/volumes/backup_stores",
    }  # fmt: skip
    assert unwrapped == isolate_themselves | start_no_daemon


def test_every_benchmark_is_a_suite():
    scripts = {file.stem for file in (ROOT / "tests/bench").glob("*.py") if '"__main__"' in file.read_text()}
    expected = {"bench-" + script.replace("_", "-") for script in scripts - _BENCHMARK_PARTS}
    assert {suite.name for suite in _SUITES if suite.name.startswith("bench-")} == expected


def test_every_feature_has_a_journey():
    sources = [(ROOT / file).read_text() for file in files_of_tests() if file.parts[1] == "e2e"]
    markers = [marker for source in sources for marker in re.findall(r"mark\.journey\(([^)]*)\)", source)]
    folders = {file.parent.name for file in ROOT.glob("manager/features/*/feature.py")}
    assert set(re.findall(r'"([^"]+)"', " ".join(markers))) == folders | _OTHER_FEATURES


@pytest.mark.long
def test_the_scheduled_workflow_runs_each_nightly_suite(tmp_path: Path):
    jobs = yaml.safe_load((ROOT / ".github/workflows/scheduled.yml").read_text())["jobs"]
    environment = {"PATH": "/usr/bin", "GITHUB_OUTPUT": str(tmp_path / "output")}
    subprocess.run(["sh", "-ec", jobs["list"]["steps"][-1]["run"]], cwd=ROOT, env=environment, check=True)
    (line,) = (tmp_path / "output").read_text().splitlines()
    benchmarks = [suite.name for suite in _TABLES["nightly"] if suite.name.startswith("bench-")]
    assert json.loads(line.removeprefix("suites=")) + benchmarks == [suite.name for suite in _TABLES["nightly"]]
    assert jobs["benchmarks"]["with"]["command"] == "make test-nightly ONLY='bench-*'"
