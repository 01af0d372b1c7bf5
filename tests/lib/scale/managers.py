"""Three real managers on this machine, each a process of its own with its own loopback address: no namespaces, no root.

They are made as pyswarmd makes them, by the product's own one-shots: bootstrap for the first, a join token for the
others. Real consensus, sealed journals on a real disk, mutual TLS.
"""

import json
import os
import random
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.proto.paths import API_PORT, NodePaths

PATIENT = """\
[raft]
heartbeat-seconds = 0.5
election-seconds = [3.0, 6.0]
"""
"""What docs/reference/manager-maintenance.md advises for thousands of nodes."""

READY_SECONDS = 60.0
LOOK_SECONDS = 0.05
STOP_SECONDS = 10.0
MIB = 1024 * 1024


def cpu_seconds(pid: int) -> float:
    """Return what a process has used of the processors so far."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@dataclass
class ManagerProcess:
    address: str
    paths: NodePaths
    process: "subprocess.Popen[bytes]"

    @property
    def api(self) -> str:
        return f"{self.address}:{API_PORT}"

    @property
    def log(self) -> Path:
        return self.paths.logs / "manager.log"

    @property
    def cpu_seconds(self) -> float:
        """What the process has used of the processors so far."""
        return cpu_seconds(self.process.pid)

    @property
    def rss_mib(self) -> float:
        fields = Path(f"/proc/{self.process.pid}/statm").read_text().split()
        return int(fields[1]) * os.sysconf("SC_PAGE_SIZE") / MIB


class Managers:
    """The three; start them with `managers(directory)`."""

    def __init__(self, directory: Path, *, is_patient: bool = False) -> None:
        self._directory = directory
        self._is_patient = is_patient
        # A loopback network of our own, so that several runs pass each other on one machine.
        self._network = f"127.{random.randrange(20, 220)}.{random.randrange(1, 250)}"
        self.all: list[ManagerProcess] = []

    @property
    def addresses(self) -> list[str]:
        return [manager.api for manager in self.all]

    def start_first(self, **options: object) -> dict[str, object]:
        """Start a cluster; `options` are those of the bootstrap one-shot, whose answer is returned."""
        address, paths = f"{self._network}.1", NodePaths(self._directory / "1")
        made = _one_shot("pyswarm.manager.member.bootstrap", paths, {"advertise_addr": address, **options})
        self._start(address, paths, made, {"mode": "init"})
        return made

    def join(self, token: str) -> None:
        """Start a further manager with a manager's join token."""
        first, number = self.all[0], len(self.all) + 1
        address, paths = f"{self._network}.{number}", NodePaths(self._directory / str(number))
        made = _one_shot("pyswarm.worker.join", paths, {"token": token, "remote": first.api, "addr": address})
        paths.certificates.with_name("certificates.new").rename(paths.certificates)
        self._start(address, paths, made, {"mode": "join", "remote": first.api})

    def _start(self, address: str, paths: NodePaths, made: dict[str, object], bootstrap: dict[str, str]) -> None:
        node = {
            "node_id": made["node_id"],
            "cluster_id": made["cluster_id"],
            "role": "manager",
            "advertise_addr": address,
            "listen_addr": address,
            "managers": [{"node_id": "", "addr": manager.api} for manager in self.all],
            "raft_id": SYSTEM_ENTROPY.new_id(),
            "bootstrap": bootstrap,
        }
        paths.node_file.write_text(json.dumps(node))
        paths.logs.mkdir(parents=True, exist_ok=True)
        if self._is_patient:
            paths.config_file.parent.mkdir(parents=True, exist_ok=True)
            paths.config_file.write_text(PATIENT)
        manager = ManagerProcess(address, paths, _started(paths, str(made.get("unlock_key", ""))))
        self.all.append(manager)
        # Its unix socket comes last.
        self._until(paths.manager_socket.exists, manager)

    def _until(self, holds: Callable[[], bool], manager: ManagerProcess) -> None:
        deadline = time.monotonic() + READY_SECONDS
        while not holds():
            if manager.process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"manager {manager.address} did not start:\n{manager.log.read_text()[-2000:]}")
            time.sleep(LOOK_SECONDS)

    def start_again(self, manager: ManagerProcess, unlock_key: str) -> None:
        """Start one that has ended, and wait until it serves."""
        manager.paths.manager_socket.unlink(missing_ok=True)
        manager.process = _started(manager.paths, unlock_key)
        self._until(manager.paths.manager_socket.exists, manager)

    def stop(self) -> None:
        for manager in self.all:
            manager.process.terminate()
        for manager in self.all:
            try:
                manager.process.wait(STOP_SECONDS)
            except subprocess.TimeoutExpired:
                manager.process.kill()
                manager.process.wait()


@contextmanager
def first_manager(directory: Path, *, is_patient: bool = False) -> Iterator[Managers]:
    """One manager that runs; `join` starts the others. All end with the context."""
    found = Managers(directory, is_patient=is_patient)
    try:
        found.start_first()
        yield found
    finally:
        found.stop()


def _started(paths: NodePaths, unlock_key: str) -> "subprocess.Popen[bytes]":
    command = [sys.executable, "-m", "pyswarm.manager.main", "--root", str(paths.root), "--unlock-keys-on-stdin"]
    with (paths.logs / "manager.log").open("ab") as log:
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log)
    assert process.stdin is not None
    process.stdin.write(unlock_key.encode())
    process.stdin.close()
    return process


def _one_shot(module: str, paths: NodePaths, options: dict[str, object]) -> dict[str, object]:
    paths.state.mkdir(parents=True, exist_ok=True)
    command = [sys.executable, "-m", module, "--root", str(paths.root)]
    done = subprocess.run(command, input=json.dumps(options), capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{module}: {done.stdout}{done.stderr}")
    answer: dict[str, object] = json.loads(done.stdout)
    return answer
