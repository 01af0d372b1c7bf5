"""A pytest plugin for `make coverage`: measure the daemons of lab hosts too.

coverage.py follows subprocesses by a variable, which a host does not inherit, and stores its data when a process exits,
which a power cut prevents. What a daemon ran before a test killed it is still lost.
"""

import json
import os
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost

_VARIABLE = "COVERAGE_PROCESS_CONFIG"
_STOP_SECONDS = 20.0


@pytest.fixture(scope="session", autouse=True)
def _measure_labs() -> Iterator[None]:
    environment, down = LabHost.environment, Lab.down

    def stop_daemons_first(lab: Lab) -> None:
        for host in lab.hosts.values():
            if host.is_running:
                _stop_daemons(host)
        down(lab)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LabHost, "environment", lambda host: {**environment(host), _VARIABLE: os.environ[_VARIABLE]})
        patch.setattr(Lab, "down", stop_daemons_first)
        yield


def _stop_daemons(host: LabHost) -> None:
    """Send SIGTERM to the daemons, and wait for them to exit."""
    processes = Path(f"/proc/{host.require_running().pid}/root/proc")
    pid_files = (processes.parent / host.state.relative_to("/")).glob("run/pyswarm/*.pid")
    pids = [str(json.loads(file.read_text())["pid"]) for file in pid_files]
    host.run("sh", "-c", 'kill "$@"', "sh", *pids, check=False)  # some may have exited
    deadline = time.monotonic() + _STOP_SECONDS
    while any((processes / pid).exists() for pid in pids) and time.monotonic() < deadline:
        time.sleep(0.1)
