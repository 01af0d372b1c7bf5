"""The runner of `make release-check` on a small checkout: failures, time limits, interruptions and the report."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import run_suites
from lib.util.timeouts import TIMEOUT_SECONDS

pytestmark = [pytest.mark.kernel, pytest.mark.long]

MAKEFILE = f"""
good: ; @echo good$(TESTS) >> build/ran
bad: ; @echo bad >> build/ran; false
seeded: ; @echo $(lastword $(OPTIONS)) >> build/ran
edits: ; @echo >> Makefile
undoes: ; @echo >> test_a.py; git checkout -q test_a.py
hangs: ; @setsid sleep 600 & echo $$! > build/daemon; sleep 600
writes: ; @echo > build/fifo
reads: ; @cat build/fifo
files: ; @{sys.executable} -m pytest -p lib.harness.progress_plugin -p no:cacheprovider $(OPTIONS) test_a.py test_b.py
"""
SUITES = """
[suites]
bad = { minutes = 1 }
hangs = { minutes = 0.03 }
good = { minutes = 1 }
seeded = { minutes = 1, options = "--seed $(SEED)" }
writes = { minutes = 1 }
reads = { minutes = 1 }
files = { minutes = 1 }
workers = { minutes = 1, target = "files", options = "-n 1" }
edits = { minutes = 1 }
undoes = { minutes = 1 }
"""
FIRST_FILE = """
import pytest
def test_runs(): print("a", file=open("build/ran", "a"))
def test_skips(): pytest.skip("no such device")
"""
SECOND_FILE = """
import os, signal
def test_runs(): print("b", file=open("build/ran", "a"))
def test_ends():
    assert not os.path.exists("build/fail")
    if os.path.exists("build/fifo"):
        open("build/fifo", "w").close()
        signal.pause()
"""


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for folder in ("tests", "build"):
        (tmp_path / folder).mkdir()
    files = {"Makefile": MAKEFILE, "tests/suites.toml": SUITES, ".gitignore": "build\n__pycache__\n.hypothesis\n"}
    for name, text in (files | {"test_a.py": FIRST_FILE, "test_b.py": SECOND_FILE}).items():
        (tmp_path / name).write_text(text)
    commit = "git init -q && git add . && git -c user.name=t -c user.email=t@example.test commit -qm first"
    subprocess.run(["sh", "-c", commit], cwd=tmp_path, check=True)
    return tmp_path


def start(root: Path, *arguments: str) -> subprocess.Popen[str]:
    environment = {**os.environ, "PYTHONPATH": str(run_suites.TESTS), "TESTS": "a part"}
    command = [sys.executable, run_suites.__file__, "--root", root, "suites", *arguments]
    return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True)


def run(root: Path, *arguments: str) -> tuple[int, str]:
    with start(root, *arguments) as process:
        output = process.communicate(timeout=TIMEOUT_SECONDS)[0]
    return process.returncode, output


def results(report: str) -> dict[str, str]:
    rows = [line.split(" | ") for line in report.splitlines() if line.startswith("| ")]
    return {row[0].removeprefix("| "): row[2] for row in rows[1:]}


def ran(root: Path) -> list[str]:
    return (root / "build/ran").read_text().split()


def test_a_suite_that_fails_or_hangs_does_not_stop_the_others_and_only_it_runs_again(root: Path) -> None:
    status, report = run(root, "bad", "hangs", "good")
    expected = {"bad": "failed", "hangs": "timed out", "good": "passed"}
    assert (status, results(report)) == (1, expected)
    assert not Path("/proc", (root / "build/daemon").read_text().strip()).exists()
    run(root, "bad", "good")
    assert ran(root) == ["bad", "good", "bad"]


def test_a_result_counts_only_for_the_files_that_were_tested(root: Path) -> None:
    status, report = run(root, "good", "edits")
    assert (status, results(report)["edits"]) == (1, "invalid: Makefile changed meanwhile")
    status, report = run(root, "good")
    assert (status, ran(root), "-modified-" in report) == (0, ["good", "good"], True)


def test_an_edit_that_was_undone_invalidates_the_suite_too(root: Path) -> None:
    assert results(run(root, "undoes")[1]) == {"undoes": "invalid: test_a.py changed meanwhile"}


def test_suites_get_the_seed_that_is_printed_and_run_again_only_for_another(root: Path) -> None:
    first_lines = [run(root, "seeded", *options)[1].splitlines()[0] for options in ((), (), ("--seed", "7"))]
    default, chosen = ran(root)
    assert (first_lines, chosen) == ([f"SEED={default}", f"SEED={default}", "SEED=7"], "7")


def test_the_report_names_the_options_of_a_sample(root: Path) -> None:
    assert "| --seed 7 |" in run(root, "seeded", "--seed", "7")[1]


def test_an_interrupted_run_again_is_continued_and_not_reported_as_passed(root: Path) -> None:
    assert run(root, "files", "workers")[0] == 0
    os.mkfifo(root / "build/fifo")
    with start(root, "--again", "files", "workers") as process:
        (root / "build/fifo").read_text()
        process.send_signal(signal.SIGINT)
        assert results(process.communicate()[0]) == {"files": "interrupted", "workers": "to run again"}


def test_suites_run_side_by_side(root: Path) -> None:
    os.mkfifo(root / "build/fifo")
    assert run(root, "--jobs", "2", "writes", "reads")[0] == 0


@pytest.mark.parametrize(("number", "result"), [(signal.SIGINT, "interrupted"), (signal.SIGKILL, "unfinished")])
def test_an_interrupted_suite_continues_with_its_unfinished_file(root: Path, number: int, result: str) -> None:
    os.mkfifo(root / "build/fifo")
    with start(root, "files") as process:
        (root / "build/fifo").read_text()
        process.send_signal(number)
    (root / "build/fifo").unlink()
    status, report = run(root, "files")
    assert (status, ran(root)) == (0, ["a", "b", "b"])
    assert f"| 3 passed, 1 skipped | {result} |" in report
    assert "- files: 1 skipped: no such device" in report


def test_the_report_keeps_a_failure_that_did_not_happen_again(root: Path) -> None:
    (root / "build/fail").touch()
    assert run(root, "workers")[0] == 1
    (root / "build/fail").unlink()
    status, report = run(root, "workers")
    assert (status, ran(root)) == (0, ["a", "b", "b"])
    assert "- workers: failed in an earlier attempt: test_b.py::test_ends (AssertionError" in report
