"""Run a QEMU machine for each instance that a cloud mock lists, and run `pyswarm deploy` against the mock."""

import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self

from lib.cloud.machine import CloudMachine

_BEGAN = time.monotonic()
_COMMAND_SECONDS = 3600
_WAIT_SECONDS = 900


def report_progress(line: str) -> None:
    print(f"[{(time.monotonic() - _BEGAN) / 60:5.1f} min] {line}", flush=True)


def until(what: str, probe: Callable[[], Any]) -> Any:
    """Poll until `probe` returns a result. The timeout is long because the emulated machines share two processors."""
    deadline = time.monotonic() + _WAIT_SECONDS
    while not (found := probe()):
        assert time.monotonic() < deadline, f"after {_WAIT_SECONDS} s still not: {what}"
        time.sleep(2.0)
    return found


class Fleet(ExitStack):
    """Boots a machine when its name appears in `listed`, and destroys it when the name is gone. `listed` gives each
    one's factory.
    """

    def __init__(self, listed: Callable[[], Mapping[str, Callable[[], CloudMachine]]]) -> None:
        super().__init__()
        self.machines: dict[str, CloudMachine] = {}
        self.boots: dict[str, Future[float]] = {}
        """Seconds from power-on to a ready node. Do not run commands in a machine before this is known."""
        self._listed = listed
        self._ending = threading.Event()
        self._threads = ThreadPoolExecutor(32)

    def __enter__(self) -> Self:
        self.callback(self._threads.shutdown)
        self.callback(self._threads.submit(self._follow).result)
        self.callback(self._ending.set)
        return self

    def _follow(self) -> None:
        try:
            while not self._ending.wait(3.0):
                listed = self._listed()
                for name in self.machines.keys() - listed.keys():
                    self.machines.pop(name).scrap()
                for name in sorted(listed.keys() - self.machines.keys()):
                    self.machines[name] = listed[name]()
                    self.machines[name].power_on()
                    self.boots[name] = self._threads.submit(self._watch, name, self.machines[name])
        finally:
            for machine in self.machines.values():
                machine.scrap()

    def _watch(self, name: str, machine: CloudMachine) -> float:
        seconds = machine.seconds_to_be_a_node()
        report_progress(f"{name}: {seconds / 60:.1f} minutes from a bare machine to a ready node")
        return seconds


class Administrator:
    """Runs `pyswarm deploy` for one deployment, with its own key. `environment` points the command to the mock."""

    name = "shop"

    def __init__(self, folder: Path, environment: Mapping[str, str]) -> None:
        self.key = folder / "key.pub"
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "key"], check=True)
        own = {"HOME": str(folder), "PYSWARM_DEPLOYMENTS": str(folder / "deployments"), "PATH": os.environ["PATH"]}
        self._environment = {**own, **environment}

    def deploy(self, *words: str | Path) -> None:
        """Run a command that changes something, and show its output as it runs."""
        report_progress(f"pyswarm deploy {' '.join(map(str, words))}")
        self._run(*words, "--name", self.name, "--yes", *([] if words[0] == "down" else ["--timeout", "30m"]))

    def status(self) -> list[dict[str, Any]]:
        output = self._run("status", "--name", self.name, "--format", "json", stdout=subprocess.PIPE)
        return [json.loads(line) for line in output.splitlines()]

    def on(self, machine: str, *command: str, given: bytes = b"") -> str:
        words = ("exec", "--name", self.name, "--machine", machine, "--", *command)
        return self._run(*words, input=given, stdout=subprocess.PIPE)

    def _run(self, *words: str | Path, **how: Any) -> str:
        command = [Path(sys.executable).with_name("pyswarm"), "deploy", *words]
        done = subprocess.run(command, env=self._environment, timeout=_COMMAND_SECONDS, check=True, **how)
        return (done.stdout or b"").decode()
