"""The processes that we start ignore modules in the working directory."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from pyswarm.common.interpreter import daemon_command
from pyswarm.deploy.lab import images
from pyswarm.worker.supervisor.daemons import daemon_environment

pytestmark = pytest.mark.long

IMPORTED = "imported from the working directory"
_START_CHILD = """
import subprocess
from pyswarm.common.interpreter import python_command
subprocess.run(python_command("-c", "import calendar, secrets; print('done')", needs_pythonpath={}))
"""
_RUN_SCRIPT = """
import calendar, secrets, subprocess, sys
from pyswarm.common.interpreter import unset_daemon_variables
unset_daemon_variables()
subprocess.run([sys.executable, "hooks/hook.py"])
"""


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A folder with modules that are named like the standard library's."""
    for name in ("calendar", "secrets", "tomllib"):
        (tmp_path / f"{name}.py").write_text(f"raise SystemExit({IMPORTED!r})")
    return tmp_path


def output_in(folder: Path, command: list[str], **variables: str) -> str:
    result = subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True, timeout=60)
    return (result.stdout + result.stderr).strip()


def test_the_labs_image_builder_ignores_the_working_directory(project: Path):
    assert output_in(project, images.command("--help")).startswith("usage:")


def test_validating_the_configuration_ignores_the_working_directory(project: Path):
    command = [str(Path(sys.executable).with_name("pyswarmd")), "--root", str(project), "--validate"]
    subprocess.run(command, cwd=project, check=True, timeout=60)


@pytest.mark.parametrize("pythonpath", [".", ":/missing"])
@pytest.mark.parametrize(("is_needed", "expected"), [(False, "done"), (True, IMPORTED)])
def test_a_child_ignores_pythonpath_like_its_parent(project: Path, pythonpath: str, is_needed: bool, expected: str):
    parent = [sys.executable, "-E", "-P", "-c", _START_CHILD.format(is_needed)]
    assert output_in(project, parent, PYTHONPATH=pythonpath) == expected


def test_a_daemon_ignores_the_working_directory_but_an_operators_script_finds_its_modules(project: Path):
    (project / "hooks").mkdir()
    (project / "hooks/hook.py").write_text("import sibling")
    (project / "hooks/sibling.py").write_text("print('done')")
    assert output_in(project, daemon_command("-c", _RUN_SCRIPT), **daemon_environment()) == "done"
