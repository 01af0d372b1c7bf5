"""A command run through a lab's fork server behaves like one run in a separate process."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from pyswarm.deploy.lab.fork_server import ForkServer

pytestmark = [pytest.mark.kernel, pytest.mark.long]


@pytest.fixture(scope="module")
def server() -> Iterator[ForkServer]:
    server = ForkServer()
    yield server
    server.close()


@pytest.fixture
def environment(tmp_path: Path) -> dict[str, str]:
    return {"PATH": os.environ["PATH"], "PYSWARM_ROOT": str(tmp_path)}


@pytest.mark.parametrize("line", ["--help", "node ls", "service ls --bogus", "lab exec"])
def test_output_and_exit_status_are_the_same(server: ForkServer, environment: dict[str, str], line: str) -> None:
    command = [str(Path(sys.executable).with_name("pyswarm")), *line.split()]
    alone = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    done = server.run(line.split(), host=os.getpid(), environment=environment, timeout_seconds=60, input="")
    assert (done.returncode, done.stdout, done.stderr) == (alone.returncode, alone.stdout, alone.stderr)


def test_it_is_killed_when_it_takes_too_long(server: ForkServer, environment: dict[str, str]) -> None:
    with pytest.raises(subprocess.TimeoutExpired):
        server.run(["node", "ls"], host=os.getpid(), environment=environment, timeout_seconds=0, input="")


def test_a_host_that_is_gone_is_a_failure(server: ForkServer, environment: dict[str, str]) -> None:
    gone = subprocess.Popen(["true"])
    gone.wait()
    done = server.run(["--help"], host=gone.pid, environment=environment, timeout_seconds=60, input="")
    assert done.returncode == 1
    assert "No such process" in done.stderr
