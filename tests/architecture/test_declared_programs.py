"""A test that uses an undeclared program, or skips for want of one, fails even where the program is installed."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from lib.harness.declared_programs import LINKS_VARIABLE, declared_packages, installed_with, link_programs
from lib.harness.prerequisites_plugin import ARE_PROGRAMS_OPTIONAL, NOT_INSTALLED

from pyswarm.deploy.lab.images import UNPACKED

TESTS = Path(__file__).parents[1]

CONFTEST = """
from lib.harness import declared_programs
from lib.harness import prerequisites_plugin

def pytest_configure(config):
    declared_programs.declared_packages = lambda: ["iproute2"]
    config.pluginmanager.register(prerequisites_plugin)
    prerequisites_plugin.restrict_programs(config)
"""
CASES = """
import subprocess, pytest

def test_declared(): subprocess.run(["ip", "-V"], check=True)
def test_essential(): subprocess.run(["/bin/sh", "-c", "sed --version"], check=True)
def test_by_name(): subprocess.run(["strace", "-V"], check=True)
def test_in_a_shell(): subprocess.run("strace -V", shell=True, check=True)
def test_by_path(): subprocess.run(["/usr/bin/strace", "-V"], check=True)
def test_by_path_in_a_shell(): subprocess.run(["sh", "-c", "exec /usr/bin/strace -V"], check=True)
def test_skip_for_the_kernel(): pytest.skip("the kernel lacks WireGuard")
def test_skip_for_a_program(): pytest.skip("needs strace")
@pytest.mark.skipif(True, reason="needs strace")
def test_marked_skip(): pass
@pytest.mark.needs("strace")
def test_marked_as_needing_it(): pass
"""
OPTIONAL_CASES = """
import subprocess, pytest

@pytest.fixture(scope="module")
def server(): subprocess.run(["no-such-program"])

def test_started(): subprocess.run(["no-such-program"])
def test_fixture(server): pass
def test_same_fixture(server): pass
@pytest.mark.needs("sh", "no-such-program")
def test_marked(): pass
def test_expected_to_be_missing(): pytest.raises(FileNotFoundError, subprocess.run, ["no-such-program"])
def test_other_failure(): subprocess.run(["false"], check=True)
"""
SKIP_CASES = """
import subprocess, pytest

def test_privilege(): pytest.skip("no containers here: CAP_SYS_ADMIN is missing")
def test_program(): subprocess.run(["no-such-program"])
def test_kernel(): pytest.skip("the kernel lacks WireGuard")
"""

all_installed = pytest.mark.skipif(ARE_PROGRAMS_OPTIONAL, reason=NOT_INSTALLED + "the packages of `make test`")


def outcomes(cases: str, folder: Path, *, prerequisites: str = "", ci: str = "") -> dict[str, str]:
    (folder / "conftest.py").write_text(CONFTEST)
    (folder / "test_cases.py").write_text(cases)
    environment = {name: value for name, value in os.environ.items() if name != LINKS_VARIABLE}
    environment |= {"PYTHONPATH": str(TESTS), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PREREQUISITES": prerequisites}
    environment["CI"] = ci
    run = subprocess.run(
        [sys.executable, "-m", "pytest", "-v"], cwd=folder, env=environment, capture_output=True, text=True
    )
    print(run.stdout, run.stderr)
    lines = [line.split() for line in run.stdout.splitlines() if line.startswith("test_cases.py::")]
    return {words[0].partition("::test_")[2]: words[1] for words in lines}


@pytest.mark.long
@pytest.mark.needs("strace", "ip")
def test_undeclared_programs_and_skips_for_them_fail(tmp_path: Path) -> None:
    assert Path("/usr/bin/strace").exists()
    assert outcomes(CASES, tmp_path) == {
        "declared": "PASSED",
        "essential": "PASSED",
        "by_name": "FAILED",
        "in_a_shell": "FAILED",
        "by_path": "FAILED",
        "by_path_in_a_shell": "FAILED",
        "skip_for_the_kernel": "SKIPPED",
        "skip_for_a_program": "FAILED",
        "marked_skip": "ERROR",
        "marked_as_needing_it": "ERROR",
    }


@pytest.mark.long
def test_where_programs_are_optional_only_the_tests_that_need_a_missing_one_are_skipped(tmp_path: Path) -> None:
    assert outcomes(OPTIONAL_CASES, tmp_path, prerequisites="optional") == {
        "started": "SKIPPED",
        "fixture": "SKIPPED",
        "same_fixture": "SKIPPED",
        "marked": "SKIPPED",
        "expected_to_be_missing": "PASSED",
        "other_failure": "FAILED",
    }


@pytest.mark.long
@pytest.mark.parametrize(("ci", "outcome"), [("", "SKIPPED"), ("true", "FAILED")])
def test_a_skip_for_a_privilege_or_a_program_fails_only_in_ci(ci: str, outcome: str, tmp_path: Path) -> None:
    expected = {"privilege": outcome, "program": outcome, "kernel": "SKIPPED"}
    assert outcomes(SKIP_CASES, tmp_path, prerequisites="optional", ci=ci) == expected


@all_installed
def test_this_run_is_restricted(pytestconfig: pytest.Config) -> None:
    assert Path(shutil.which("git") or "").parent == Path(os.environ[LINKS_VARIABLE])
    if pytestconfig.option.markexpr == "quick":
        heavy = ("chromium", "docker", "iptables", "nft", "psql", "redis-server", "sshd")
        assert list(filter(shutil.which, heavy)) == []


@all_installed
def test_every_declared_package_is_installed() -> None:
    packages = {package for package in declared_packages() if not (UNPACKED / package).exists()}
    assert packages - installed_with(packages) == set(), "run `make test-prerequisites`"


@pytest.mark.long
@all_installed
@pytest.mark.parametrize(
    ("package", "program"), [("gcc", "cc"), ("gcc", "ld"), pytest.param("iptables", "iptables", marks=pytest.mark.long)]
)
def test_a_package_includes_its_alternatives_and_dependencies(package: str, program: str, tmp_path: Path) -> None:
    link_programs([package], tmp_path)
    assert (tmp_path / program).exists()
    assert not (tmp_path / "strace").exists()


def test_a_suite_that_runs_without_pytest_may_use_the_packages_of_the_long_tests():
    script = "from lib.harness.declared_programs import declared_packages; print(*declared_packages())"
    listed = subprocess.run([sys.executable, "-c", script], cwd=TESTS, capture_output=True, text=True, check=True)
    assert "nginx" in listed.stdout.split()
