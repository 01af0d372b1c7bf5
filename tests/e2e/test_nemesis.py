"""Managers stay linearizable when they are killed, stopped, partitioned, out of disk or have skewed clocks.

A bounded run of `make nemesis`, which runs any number of rounds (nemesis.py).
"""

import json
import os
import sys
import time
from datetime import datetime

import pytest
from lib.nemesis.host import NemesisHost
from lib.nemesis.run import NemesisOptions, nemesis_lab, run_nemesis
from lib.util.timeouts import TIMEOUT_SECONDS

pytestmark = pytest.mark.long

SECONDS = 18.0


@pytest.mark.parametrize("managers", [3, pytest.param(5, marks=pytest.mark.thorough)])
def test_client_histories_are_linearizable_under_manager_faults(
    managers: int, tmp_path_factory: pytest.TempPathFactory, record_property
):
    seed = int(os.environ.get("NEMESIS_SEED", "0")) or int.from_bytes(os.urandom(3))
    directory = tmp_path_factory.mktemp("n")
    options = NemesisOptions(seed, rounds=1000, managers=managers, rounds_of_a_register=5, seconds_max=SECONDS)
    report = run_nemesis(options, directory)
    record_property("nemesis", str(report))
    again = f"NEMESIS_SEED={seed} repeats the plan; the history is in {directory}\n{report}"
    assert report.violation is None, f"{report.violation}\n{again}"
    assert report.unexpected == [], again
    # The run would prove nothing if no request had been answered, or if no fault had been injected.
    assert report.acknowledged_writes, again
    assert report.brought, again


HEARD = """
import socket
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as ear:
    ear.bind(("0.0.0.0", 9999))
    print("listening", flush=True)
    print(ear.recv(100).decode())
"""
SEND_SCRIPT = """
import socket, sys
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as mouth:
    mouth.sendto(sys.argv[2].encode(), (sys.argv[1], 9999))
"""


def _receives_from(receiver: NemesisHost, sender: NemesisHost) -> bool:
    """Whether one packet from one host arrives at the other before one that the other sends to itself later."""
    receiving = receiver.host.popen(sys.executable, "-c", HEARD)
    assert receiving.stdout is not None
    assert receiving.stdout.readline() == "listening\n"
    sender.host.run(sys.executable, "-c", SEND_SCRIPT, receiver.host.address, "hello")
    receiver.host.run(sys.executable, "-c", SEND_SCRIPT, "127.0.0.1", "silence")
    return receiving.communicate(timeout=TIMEOUT_SECONDS)[0] == "hello\n"


def _created_now(manager: NemesisHost) -> float:
    """Create a config, and return the creation time that the leader recorded, in seconds since 1970."""
    made = manager.host.run(
        "pyswarm", "config", "create", f"probe-{time.monotonic_ns()}", "-", input="x"
    ).stdout.strip()
    inspected = json.loads(manager.host.run("pyswarm", "config", "inspect", made).stdout)
    return datetime.fromisoformat(inspected[0]["CreatedAt"]).timestamp()


@pytest.mark.thorough
def test_the_faults_are_real(tmp_path_factory: pytest.TempPathFactory):
    directory = tmp_path_factory.mktemp("f")
    with nemesis_lab(NemesisOptions(seed=0, rounds=0), directory) as (one, two, three):
        # Packets are lost one way only, and only between those two.
        one.drop_from({two.host.address})
        assert not _receives_from(one, two)
        assert _receives_from(two, one)
        assert _receives_from(one, three)
        one.drop_from(())
        assert _receives_from(one, two)

        # The manager's own clock jumps, not only that of programs started later: within the second it keeps the file.
        for host in (one, two, three):
            host.jump_clock(3600.0)
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not 3500 < _created_now(one) - time.time() < 3700:
            assert time.monotonic() < deadline, "no manager's clock has jumped"

        # No byte is left where a manager keeps its journal.
        two.fill_disk()
        probe = two.host.state / "var/lib/pyswarm/manager/probe"
        refused = two.host.run("dd", "if=/dev/zero", f"of={probe}", "bs=4096", "count=2", "conv=fsync", check=False)
        assert "No space left" in refused.stderr
