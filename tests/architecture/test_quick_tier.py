"""`make test` imports each file once, runs each test once, and sums up its skips in one line."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from lib.harness import skip_summary_plugin
from lib.source_checks.source import ROOT

LOGGING_TEST = """
def log(event):
    with open("log", "a") as file: file.write(f"{event} {__name__}\\n")
log("import")
def test_it(): log("run")
"""
MODULES = [f"test_{number}" for number in range(8)]


@pytest.fixture
def suite(tmp_path: Path) -> Path:
    for module in MODULES:
        (tmp_path / f"{module}.py").write_text(LOGGING_TEST)
    return tmp_path


def run_sharded(suite: Path, *paths: str) -> subprocess.CompletedProcess[str]:
    options = [
        "-p",
        "xdist.plugin",
        "-p",
        "lib.harness.sharding_plugin",
        "-n2",
        "--dist=each",
        "--max-worker-restart=0",
    ]
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "tests"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", *options, *paths]
    return subprocess.run(command, cwd=suite, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.long
def test_each_file_is_imported_and_run_by_one_worker(suite: Path):
    run = run_sharded(suite)
    assert run.returncode == 0, run.stdout
    assert "[100%]" in run.stdout
    events = sorted((suite / "log").read_text().splitlines())
    assert events == [f"{event} {module}" for event in ("import", "run") for module in MODULES]


@pytest.mark.long
def test_a_named_test_runs_once_and_passes_although_a_shard_is_empty(suite: Path):
    assert run_sharded(suite, "test_0.py::test_it").returncode == 0
    assert (suite / "log").read_text().count("run ") == 1


@pytest.mark.long
@pytest.mark.parametrize("source", ["os._exit(0)", "def test_a(): os._exit(0)\ndef test_b(): pass", "os.missing"])
def test_a_shard_that_crashes_or_cannot_be_collected_fails_the_run(suite: Path, source: str):
    (suite / "test_0.py").write_text(f"import os\n{source}")
    assert run_sharded(suite).returncode == pytest.ExitCode.TESTS_FAILED


def test_skips_are_counted_by_cause():
    reasons = ["not installed: zstd", "the kernel lacks WireGuard", "not installed: curl", *["needs root"] * 3]
    assert skip_summary_plugin.summarize_skips(reasons) == (
        "Tests that could not run: 3 (needs root); 2 (not installed: curl, zstd); 1 (the kernel lacks WireGuard)"
    )
