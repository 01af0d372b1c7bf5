"""A lab waits for a part that is busy starting, and names the cause when one is stuck."""

import os
import signal
import subprocess
from contextlib import contextmanager

import pytest
from lib.labs.startup import new_lab

from pyswarm.deploy.lab import startup_wait


class VirtualTime:
    """Each poll takes ten seconds, as on a very slow machine."""

    def __init__(self):
        self.now = 0.0

    def monotonic(self):
        return self.now

    def sleep(self, _):
        self.now += 10


@pytest.fixture
def clock(monkeypatch):
    monkeypatch.setattr(startup_wait, "time", VirtualTime())
    return startup_wait.time


@contextmanager
def idle_parent_of_busy_child():
    with subprocess.Popen(
        ["sh", "-c", "(echo; while :; do :; done); :"], stdout=subprocess.PIPE, process_group=0
    ) as shell:
        try:
            shell.stdout.readline()
            yield shell.pid
        finally:
            os.killpg(shell.pid, signal.SIGKILL)


def test_waits_beyond_the_timeout_while_a_descendant_is_busy(clock):
    with idle_parent_of_busy_child() as pid:
        startup_wait.wait_for_start(lambda: "starting" if clock.now < 300 else "", [pid])
    assert clock.now == 300


def test_gives_up_on_a_process_that_is_busy_for_ever(clock):
    with idle_parent_of_busy_child() as pid, pytest.raises(TimeoutError, match="still busy after 600 s: starting"):
        startup_wait.wait_for_start(lambda: "starting", [pid])


def test_gives_up_after_a_minute_on_a_process_that_does_nothing(clock):
    with subprocess.Popen(["sh", "-c", "kill -STOP $$"]) as shell:
        os.waitpid(shell.pid, os.WUNTRACED)
        try:
            with pytest.raises(TimeoutError, match="no progress for 60 s: starting"):
                startup_wait.wait_for_start(lambda: "starting", [shell.pid])
        finally:
            shell.kill()
    assert clock.now == 70


@pytest.mark.e2e
@pytest.mark.long
def test_names_the_host_the_log_and_the_error_when_pyswarmd_cannot_start(monkeypatch, tmp_path):
    (tmp_path / "asyncio.py").write_text("raise ImportError('damaged installation')")
    with new_lab(managers=1, workers=0) as lab:
        lab.host("m1").extra_environment = {"PYTHONPATH": str(tmp_path)}
        lab.start_network()
        log = lab.boot("m1").logs / "pyswarmd.log"
        lab.wait_until(lambda: "damaged" in log.read_text(), "the first failure", timeout_seconds=60)
        monkeypatch.setattr(startup_wait, "IDLE_SECONDS", 0.5)
        with pytest.raises(TimeoutError, match=rf"(?s)pyswarmd on m1 does not answer. See {log}\n.*damaged"):
            lab.form_cluster()
