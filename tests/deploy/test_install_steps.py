"""A step of `make` takes one line, and shows its command's output only if that fails."""

import os
import pty
import re
import subprocess

from lib.source_checks.source import ROOT

STEP = (ROOT / "deploy/step.sh", "Building", "sh", "-c")


def step(script: str) -> tuple[int, str]:
    command = ["env", "--default-signal", *STEP, script]
    result = subprocess.run(command, capture_output=True, text=True, start_new_session=True, check=False)
    return result.returncode, re.sub(r"\d+ s", "N s", result.stdout + result.stderr)


def test_a_step_that_succeeds_prints_one_line():
    assert step("echo out; echo warning >&2") == (0, "Building ... done (N s)\n")


def test_a_step_that_fails_prints_the_output_and_keeps_the_status():
    assert step("echo out; echo error >&2; exit 3") == (3, "Building ... failed after N s:\nout\nerror\n")


def test_after_ctrl_c_a_step_waits_for_its_command_and_hides_its_traceback(tmp_path):
    script = f"trap '' INT; kill -INT 0; sleep 0.1; echo Traceback; touch {tmp_path}/finished"
    assert step(script) == (130, "Building ... interrupted\n")
    assert (tmp_path / "finished").exists()


def test_on_a_terminal_the_seconds_are_counted_while_the_command_runs():
    screen, terminal = pty.openpty()
    with subprocess.Popen([*STEP, "cat"], stdin=subprocess.PIPE, stderr=terminal) as process:
        output = b""
        while len(set(re.findall(rb"\rBuilding \.\.\. (\d+) s", output))) < 2:
            output += os.read(screen, 1024)
    os.close(screen)
    os.close(terminal)

    assert process.returncode == 0
    assert b"\n" not in output
