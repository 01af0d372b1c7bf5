"""After sudo, a user's installation and home folder hold nothing of root's, so that the user can uninstall."""

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from lib.source_checks.source import ROOT

pytestmark = [pytest.mark.kernel, pytest.mark.long]

UID, GID = 47110, 47111
SET_UP = "import pyswarm.common; pyswarm.common.set_up_process()"
RUN_HELPER = """
import subprocess, sys
import pyswarm.common; pyswarm.common.set_up_process()
from pyswarm.common.interpreter import python_command
subprocess.run(python_command(*sys.argv[1:]), check=True)
"""


class Installation:
    """A virtual environment as uv leaves it: without bytecode, and with a .pth file that imports a module."""

    def __init__(self, home: Path) -> None:
        self.home = home
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", home / "venv"], check=True)
        (self.site,) = home.glob("venv/lib/python3*/site-packages")
        for package in ("cli", "common", "proto"):
            ignore = shutil.ignore_patterns("__pycache__", "node_modules")
            shutil.copytree(ROOT / package, self.site / "pyswarm" / package, ignore=ignore)
        (self.site / "libraries.pth").write_text(f"{sysconfig.get_path('purelib')}\nimport startup_hook\n")
        (self.site / "startup_hook.py").touch()
        (self.site / "library").mkdir()
        (self.site / "library/__init__.py").touch()

    def give_to_user(self) -> None:
        subprocess.run(["chown", "-hR", f"{UID}:{GID}", self.home], check=True)

    def run_as_root(self, code: str, *arguments: str, **variables: str) -> None:
        command = [self.home / "venv/bin/python", "-P", "-c", code, *arguments]
        subprocess.run(command, env={"HOME": str(self.home), **variables}, check=True, stdout=subprocess.DEVNULL)

    def owners(self) -> set[tuple[int, int]]:
        return {(path.lstat().st_uid, path.lstat().st_gid) for path in self.home.rglob("*")}

    def has_bytecode(self, module: str) -> bool:
        return any(self.home.rglob(f"{module}.*.pyc"))


@pytest.fixture
def installation(tmp_path: Path) -> Installation:
    installation = Installation(tmp_path)
    installation.give_to_user()
    return installation


def test_the_commands_bytecode_is_cached_and_belongs_to_the_user(installation: Installation) -> None:
    installation.run_as_root("from pyswarm.cli.launcher import main; main()", "--help")
    assert all(map(installation.has_bytecode, ("startup_hook", "launcher", "lazy_group")))
    assert installation.owners() == {(UID, GID)}


def test_a_daemon_that_is_killed_leaves_nothing_of_roots(installation: Installation) -> None:
    with pytest.raises(subprocess.CalledProcessError, match="SIGKILL"):
        installation.run_as_root(f"{SET_UP}; import os, pyswarm.common.log, library; os.kill(os.getpid(), 9)")
    assert (installation.site / "library/__pycache__").exists()
    assert installation.owners() == {(UID, GID)}


def test_a_helper_that_does_not_import_pyswarm_leaves_nothing_of_roots(installation: Installation) -> None:
    installation.run_as_root(RUN_HELPER, "-c", "import library")
    assert installation.owners() == {(UID, GID)}


def test_bytecode_in_the_users_cache_prefix_belongs_to_the_user(installation: Installation) -> None:
    installation.run_as_root(f"{SET_UP}; import library", PYTHONPYCACHEPREFIX=str(installation.home / "a/b"))
    assert installation.has_bytecode("startup_hook")
    assert installation.owners() == {(UID, GID)}


def test_bytecode_in_roots_own_folders_stays_roots(installation: Installation) -> None:
    os.chown(installation.site / "library", 0, 0)
    installation.run_as_root(f"{SET_UP}; import library")
    assert {path.stat().st_uid for path in installation.site.glob("library/__pycache__/*")} == {0}
