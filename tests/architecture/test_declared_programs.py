"""A test that uses an undeclared program, or skips for want of one, fails even where the program is installed."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from lib.declared_programs import LINKS_VARIABLE, declared_packages, installed_with, link_programs

TESTS = Path(__file__).parents[1]

CONFTEST = """
from lib import declared_programs, prerequisites_plugin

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
"""


def test_undeclared_programs_and_skips_for_them_fail(tmp_path: Path) -> None:
    assert Path("/usr/bin/strace").exists()
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_cases.py").write_text(CASES)
    environment = {name: value for name, value in os.environ.items() if name != LINKS_VARIABLE}
    environment |= {"PYTHONPATH": str(TESTS), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    run = subprocess.run(
        [sys.executable, "-m", "pytest", "-v"], cwd=tmp_path, env=environment, capture_output=True, text=True
    )
    lines = [line.split() for line in run.stdout.splitlines() if line.startswith("test_cases.py::")]
    assert {words[0].partition("::test_")[2]: words[1] for words in lines} == {
        "declared": "PASSED",
        "essential": "PASSED",
        "by_name": "FAILED",
        "in_a_shell": "FAILED",
        "by_path": "FAILED",
        "by_path_in_a_shell": "FAILED",
        "skip_for_the_kernel": "SKIPPED",
        "skip_for_a_program": "FAILED",
        "marked_skip": "ERROR",
    }, run.stdout


def test_this_run_is_restricted() -> None:
    assert Path(shutil.which("strace") or "").parent == Path(os.environ[LINKS_VARIABLE])


def test_every_declared_package_is_installed() -> None:
    packages = set(declared_packages())
    assert packages - installed_with(packages) == set(), "run `make test-prerequisites`"


@pytest.mark.parametrize(("package", "program"), [("gcc", "cc"), ("gcc", "ld"), ("iptables", "iptables")])
def test_a_package_includes_its_alternatives_and_dependencies(package: str, program: str, tmp_path: Path) -> None:
    link_programs([package], tmp_path)
    assert (tmp_path / program).exists()
    assert not (tmp_path / "strace").exists()
