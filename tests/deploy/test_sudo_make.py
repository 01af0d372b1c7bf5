"""`sudo make` leaves no file of root's in the user's clone, however it ends, and `make lab` needs no sudo.

Scripts stand in for make's programs.
"""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
from lib.source_checks.source import ROOT

pytestmark = pytest.mark.kernel

OWNER = 1234
CTRL_C = "kill -INT 0"
UP_TO_DATE = ("--old-file=.venv/.ready", "--old-file=.venv/.ready-for-quick-tests")
PROGRAMS = ("deploy/turn-off-services.sh", "deploy/install-prerequisites.sh", ".venv/bin/pyswarm", ".venv/bin/python")


def write_built_clone(clone: Path, scripts: dict[str, str]) -> None:
    """The programs without a script do nothing."""
    for name, script in (dict.fromkeys(PROGRAMS, "") | scripts).items():
        (clone / name).parent.mkdir(parents=True, exist_ok=True)
        (clone / name).write_text(f"#!/bin/sh\n{script}\n")
        (clone / name).chmod(0o755)

    (clone / "proto").mkdir()
    for name in ("Makefile", "proto/packages.py", "deploy/sudo-shell.sh"):
        shutil.copy(ROOT / name, clone / name)
    os.chown(clone, OWNER, OWNER)


def sudo_make(clone: Path, target: str, *, python: str) -> int:
    """Return the exit status of make in a built clone, whose Python is this shell script."""
    write_built_clone(clone, {".venv/bin/python": python})
    command = ["env", "--default-signal", "make", *UP_TO_DATE, target]
    environment = {"PATH": os.environ["PATH"], "SUDO_UID": str(OWNER)}
    return subprocess.run(command, cwd=clone, env=environment, start_new_session=True, check=False).returncode


@pytest.mark.parametrize(
    ("target", "ending"), [("build", "true"), ("lab", "false"), ("lab-down", CTRL_C), ("test", CTRL_C)]
)
def test_what_root_has_built_belongs_to_the_owner_of_the_clone(target: str, ending: str, tmp_path: Path):
    status = sudo_make(tmp_path, target, python=f"touch proto/generated; {ending}")
    assert (status == 0) == (ending == "true")
    assert (tmp_path / "proto/generated").stat().st_uid == OWNER


def test_ctrl_c_stops_make_only_after_the_generated_code_is_complete(tmp_path: Path):
    assert sudo_make(tmp_path, "build", python=f'{CTRL_C}; echo "$@" >> completed') != 0
    assert (tmp_path / "completed").read_text() == "proto/generate.py\n"


@pytest.mark.parametrize(
    ("target", "check_status", "up_status", "calls"),
    [
        ("lab", 0, 0, "--check\nlab up --uplink\n"),
        ("lab", 0, 1, "--check\nlab up --uplink\n"),
        ("lab", 1, 0, "--check\n"),
        ("lab-down", 1, 0, "lab down --if-exists\n"),
    ],
)
def test_an_ordinary_user_needs_a_prepared_machine_only_to_start_a_lab(
    target: str, check_status: int, up_status: int, calls: str
):
    scripts = {
        "deploy/lab/prepare-machine.sh": f'echo "$@"; exit {check_status}',
        ".venv/bin/pyswarm": f'echo "$@"; exit {up_status}',
    }
    with tempfile.TemporaryDirectory() as clone:  # the user cannot reach tmp_path
        write_built_clone(Path(clone), scripts)
        result = subprocess.run(
            ["make", *UP_TO_DATE, target], cwd=clone, env={"PATH": os.defpath}, user=OWNER, capture_output=True,
            text=True, check=False,
        )  # fmt: skip

    assert result.stdout == calls
    assert (result.returncode == 0) == (calls != "--check\n" and up_status == 0)
