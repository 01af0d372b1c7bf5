"""Abandon every streaming call on a lab with room for cluster volumes, which the soak's small disks lack."""

import os
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest
from lib.labs.startup import formed_lab
from lib.soak import streams
from lib.soak.streams.client import RECIPES

from pyswarm.deploy.lab.machine import LabHost

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]

ROUNDS = 4


def held_by(host: LabHost) -> Counter[str]:
    """Count the open files of each daemon, and the other processes by their names."""
    counts = Counter[str]()
    for process in Path(f"/proc/{host.require_running().pid}/root/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):
            words = (process / "cmdline").read_text().split("\0")
            if words[0] == sys.executable and "-m" in words:
                module = words[words.index("-m") + 1]
                counts[f"files of {module}"] += len(os.listdir(process / "fd"))
            else:
                counts[(process / "comm").read_text().strip()] += 1
    return counts


def test_abandoned_streams_leave_no_files_processes_or_errors() -> None:
    with formed_lab(managers=1, workers=1) as lab:
        host, state = lab.host("m1"), streams.prepare(lab)
        streams.abandon_all(lab, state, 1)
        before = held_by(host)
        assert before["files of pyswarm.agent_runtime.main"] > 0
        assert streams.abandon_all(lab, state, ROUNDS).keys() == RECIPES.keys()
        # A leak in even one way of leaving one call would add as many as there are rounds.
        with suppress(TimeoutError):
            lab.wait_until(lambda: max((held_by(host) - before).values(), default=0) < ROUNDS, "", timeout_seconds=30)
        assert {name: added for name, added in (held_by(host) - before).items() if added >= ROUNDS} == {}
        logs = [path.read_text() for path in (host.state / "var/log/pyswarm").glob("*.log")]
        assert [line for text in logs for line in text.splitlines() if " ERROR " in line] == []
