"""Abandon every streaming call of the gRPC and Docker APIs midway, in each of the `WAYS`.

`prepare` creates what the calls read (fixtures.py). `abandon_all` runs client.py on the first manager, which makes the
calls of grpc_calls.py and docker_calls.py. What leaks shows in the daemons, which the caller measures.
"""

import json
import subprocess
import sys
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from lib.soak.streams.fixtures import HOST, create_backup, create_fixtures
from lib.soak.streams.recipe import WAYS, Need

from pyswarm.deploy.lab.lab import Lab

__all__ = ["WAYS", "State", "abandon_all", "prepare"]

_CLIENT = (
    f"import sys; sys.path.append({str(Path(__file__).parents[3])!r}); from lib.soak.streams.client import main; main()"
)
_ROUND_SECONDS = 180.0


@dataclass
class State:
    """`available` is what the lab has. Calls that need anything else are left out."""

    available: set[Need]
    backup_target: str = ""
    rounds: int = 0


def prepare(lab: Lab) -> State:
    return State(create_fixtures(lab))


def abandon_all(lab: Lab, state: State, rounds: int) -> Counter[str]:
    """Return how often each call was abandoned. Raises AssertionError for a call that fails or is not midway.

    A round abandons each call once in each way. The first one also proves that the calls have more to send.
    """
    lab.refresh()
    if Need.CLUSTER in state.available and not state.backup_target:
        state.backup_target = create_backup(lab)  # not earlier: the caller may create a target after `prepare`
    plan = {
        "rounds": [state.rounds, state.rounds + rounds],
        "available": [need.name for need in state.available],
        "backup_target": state.backup_target,
        "disks": {host.name: str(host.state) for host in lab.hosts.values()},
        "addresses": {host.name: host.address for host in lab.hosts.values()},
        "managers": [host.name for host in lab.hosts.values() if host.plan.is_manager and host.is_running],
    }
    state.rounds += rounds
    command = (sys.executable, "-c", _CLIENT, json.dumps(plan))
    result: subprocess.CompletedProcess[str] = lab.host(HOST).run(
        *command, check=False, timeout_seconds=(rounds + 1) * _ROUND_SECONDS
    )
    assert result.returncode == 0, result.stderr
    return Counter(json.loads(result.stdout))
