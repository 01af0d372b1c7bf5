"""`sudo make` leaves no file of root's in the user's clone, however it ends. Scripts stand in for its programs."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from lib.source_checks.source import ROOT

pytestmark = pytest.mark.kernel

OWNER = 1234
CTRL_C = "kill -INT 0"


def sudo_make(clone: Path, target: str, *, python: str) -> int:
    """Return the exit status of make in a built clone, whose Python is this shell script."""
    programs = {"deploy/turn-off-services.sh": "", "deploy/install-prerequisites.sh": "", ".venv/bin/pyswarm": ""}
    programs[".venv/bin/python"] = python
    for name, script in programs.items():
        (clone / name).parent.mkdir(parents=True, exist_ok=True)
        (clone / name).write_text(f"#!/bin/sh\n{script}\n")
        (clone / name).chmod(0o755)

    (clone / "proto").mkdir()
    for name in ("Makefile", "proto/packages.py", "deploy/sudo-shell.sh"):
        shutil.copy(ROOT / name, clone / name)
    os.chown(clone, OWNER, OWNER)

    up_to_date = ("--old-file=.venv/.ready", "--old-file=.venv/.ready-for-quick-tests")
    command = ["env", "--default-signal", "make", *up_to_date, target]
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
