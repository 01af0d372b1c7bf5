"""`make help` lists the targets, and every target that the docs name exists."""

import re
import subprocess
import sys

import pytest
from lib.source_checks.source import ROOT


def make(*arguments: str) -> str:
    return subprocess.run(["make", *arguments], cwd=ROOT, capture_output=True, text=True, check=True).stdout


def test_help_describes_about_a_dozen_targets():
    described = re.findall(r"^(\S+) {2,}\S", make("--no-print-directory", "help"), re.MULTILINE)
    assert {"lab", "test", "lint", "bench-NAME"} <= set(described)
    assert len(described) <= 13


def test_every_target_that_the_docs_name_exists():
    pages = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *(ROOT / "docs").rglob("*.md")]
    named = {target for page in pages for target in re.findall(r"`make ([a-z0-9-]+)[ `]", page.read_text())}
    benchmarks = {target for target in named if target.startswith("bench-")}
    assert benchmarks
    scripts = {"bench-" + script.stem.replace("_", "-") for script in (ROOT / "tests/bench").glob("*.py")}
    assert benchmarks - scripts == set()
    make("--dry-run", *(named - benchmarks), "TESTS=tests/e2e")


@pytest.mark.long
def test_no_benchmark_hides_a_package_from_the_benchmark_of_up():
    done = subprocess.run([sys.executable, ROOT / "tests/bench/up.py", "--help"], capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()


def test_make_lab_changes_no_installed_file_once_the_hosts_boot():
    """The hosts would report the change, and a new lab would ask to be upgraded."""
    recipe = (ROOT / "Makefile").read_text().partition("\nlab: ")[2].partition("\n\n")[0]
    assert recipe.splitlines()[-1].startswith("\t@pyswarm lab up ")
