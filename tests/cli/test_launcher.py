"""The console script's shortcuts at the interpreter's start and exit change nothing that a command can observe."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

WITH_COMMAND = """
import sys, types
from pyswarm.cli.launcher import main
sys.modules["pyswarm.cli.main"] = types.SimpleNamespace(main=lambda: exec(sys.argv[1], {"sys": sys}))
main()
"""


def launch(command: str) -> tuple[int, str, str]:
    done = subprocess.run(
        [sys.executable, "-c", WITH_COMMAND, command], env={}, capture_output=True, text=True, check=False
    )
    return done.returncode, done.stdout, done.stderr


def test_threads_and_exit_handlers_finish_and_their_output_is_flushed() -> None:
    command = """
import atexit, threading
atexit.register(print, "handler")
threading.Thread(target=lambda: (threading.main_thread().join(), print("thread"))).start()
sys.exit(3)
"""
    assert launch(command) == (3, "thread\nhandler\n", "")


@pytest.mark.long
@pytest.mark.parametrize("command", ["sys.exit('it failed')", "raise ValueError('it failed')"])
def test_other_exits_are_reported_by_python(command: str) -> None:
    status, _, errors = launch(command)
    assert (status, errors.endswith("it failed\n")) == (1, True)


@pytest.mark.long
@pytest.mark.parametrize(
    ("is_clone", "generated_at", "is_advised"), [(True, 1, True), (True, 3, False), (False, 1, False)]
)
def test_a_crash_in_a_clone_with_outdated_generated_code_advises_a_build(
    tmp_path: Path, is_clone: bool, generated_at: int, is_advised: bool
) -> None:
    (tmp_path / "proto/v1").mkdir(parents=True)
    for name, modified_at in {"types.proto": 2, "types_pb2.py": generated_at}.items():
        (tmp_path / "proto/v1" / name).touch()
        os.utime(tmp_path / "proto/v1" / name, (modified_at, modified_at))
    if is_clone:
        (tmp_path / "Makefile").touch()
    _, _, errors = launch(f"sys.modules['pyswarm.cli.launcher'].__file__ = '{tmp_path}/cli/launcher.py'; sys.new_field")
    assert "AttributeError" in errors
    assert ("Run `make build`" in errors) == is_advised
