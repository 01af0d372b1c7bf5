"""Start and stop a lab cluster, and access its hosts. Used by `pyswarm lab` and the end-to-end tests.

    lab = Lab.create("lab", managers=3, workers=2)
    lab.start_network(); lab.form_cluster()
    lab.host("w1").kill()
    lab.down()

A lab's layout is stored in `<directory>/lab.json`, written before anything is started, so that another process can take
it over or clean it up after a crash.
"""

import json
import os
import shutil
import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from pyswarm.cli.contexts.labs import LABS as LABS
from pyswarm.cli.contexts.labs import lab_command
from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.heartbeat_timing import STARTUP_SECONDS_MAX
from pyswarm.deploy.lab.fork_server import ForkServer
from pyswarm.deploy.lab.machine import CommandFailed, LabHost
from pyswarm.deploy.lab.process import ProcessHandle
from pyswarm.deploy.lab.registry import start_registry
from pyswarm.deploy.lab.startup_wait import wait_for_start
from pyswarm.deploy.lab.switch import Switch
from pyswarm.deploy.lab.topology import HostPlan, LabPlan
from pyswarm.deploy.lab.uplink.record import UplinkFiles

API_PORT = 2377
_COMMAND_SECONDS = 2 * STARTUP_SECONDS_MAX
"""A last resort: each command has timeouts of its own, which allow for a slow machine and name the cause."""

Report = Callable[[str], None]


class LabNotFound(RuntimeError):
    """No lab of that name exists on this machine."""


class Lab:
    def __init__(self, plan: LabPlan, directory: Path) -> None:
        self.plan = plan
        self.directory = directory
        self.switch = Switch()
        self.registry: ProcessHandle | None = None
        self.uplink_files = UplinkFiles(directory)
        self._fork_server = ForkServer()
        self.hosts: dict[str, LabHost] = {host.name: self._new_host(host) for host in plan.hosts}

    def _new_host(self, host: HostPlan) -> LabHost:
        state = self.directory / "hosts" / host.name
        return LabHost(self.plan, host, state, self.switch, self._fork_server, self.uplink_files)

    # -- loading and saving

    @classmethod
    def create(cls, name: str, *, managers: int, workers: int, labs: Path = LABS) -> "Lab":
        """Create the lab `name`, or return the existing one. Raises ValueError if that has different hosts."""
        plan = LabPlan.of(name, managers=managers, workers=workers)
        try:
            lab = cls.load(name, labs=labs)
        except LabNotFound:
            lab = cls(plan, labs / name)
            lab.save()
            return lab
        if lab.plan != plan:
            existing_managers = sum(h.is_manager for h in lab.plan.hosts)
            raise ValueError(
                f"lab {name} exists with {existing_managers} managers and {len(lab.plan.hosts) - existing_managers} "
                f"workers\n`{lab_command('up', lab.directory)}` starts it as it is. "
                f"For other numbers, first delete it with its data: `{lab_command('down', lab.directory)}`."
            )
        return lab

    @classmethod
    def load(cls, name: str, *, labs: Path = LABS) -> "Lab":
        try:
            stored = json.loads((labs / name / "lab.json").read_text())
        except FileNotFoundError:
            raise LabNotFound(f"no such lab: {name}; create it with `{lab_command('up', labs / name)}`") from None
        plan = LabPlan.of_hosts(name, stored["hosts"])
        lab = cls(plan, labs / name)
        lab.switch.process = _handle_from_json(stored["switch"])
        lab.registry = _handle_from_json(stored["registry"])
        for host in lab.hosts.values():
            host.init = _handle_from_json(stored["hosts"].get(host.name))
        return lab

    @staticmethod
    def names(labs: Path = LABS) -> list[str]:
        return sorted(path.parent.name for path in labs.glob("*/lab.json"))

    def save(self) -> None:
        self.refresh()
        stored = {
            "managers": sum(host.is_manager for host in self.plan.hosts),
            "workers": sum(not host.is_manager for host in self.plan.hosts),
            "switch": _handle_to_json(self.switch.process),
            "registry": _handle_to_json(self.registry),
            "hosts": {host.name: _handle_to_json(host.init) for host in self.hosts.values()},
        }
        self.directory.mkdir(parents=True, exist_ok=True)
        atomic_write(self.directory / "lab.json", json.dumps(stored, indent=1), sync=Sync.NONE)

    def host(self, name: str) -> LabHost:
        """Return a host by name. Raises ValueError, which lists the existing hosts."""
        if name not in self.hosts:
            raise ValueError(f"lab {self.plan.name} has no host {name}; it has {', '.join(self.hosts)}")
        return self.hosts[name]

    def set_hosts(self, names: Collection[str]) -> None:
        """Set the lab's hosts. Removed hosts are deleted with their disks; added ones are not booted yet."""
        for host in self.hosts.values():
            if host.name not in names:
                host.kill()
                if host.state.exists():
                    shutil.rmtree(host.state)
        self.plan = LabPlan.of_hosts(self.plan.name, names)
        self.hosts = {host.name: self.hosts.get(host.name) or self._new_host(host) for host in self.plan.hosts}
        self.save()
        for host in self.hosts.values():
            host.lab = self.plan
            if host.is_running:
                host.write_hosts_file()

    # -- up

    def start_network(self) -> None:
        """Start the switch and the registry if needed. A new switch needs new veth pairs, so the hosts are rebooted."""
        if not self.switch.is_running:
            for host in self.hosts.values():
                host.kill()
            self.switch.start()
            self.save()
        if self.registry is None or not self.registry.is_running:
            self.registry = self._start_registry()
            self.save()

    def _start_registry(self) -> ProcessHandle:
        return start_registry(self.directory / "registry", self.switch)

    def boot(self, name: str) -> LabHost:
        """Boot one host and record its process."""
        host = self.host(name)
        host.boot()
        self.save()
        return host

    def kill(self, name: str) -> None:
        self.refresh()
        self.host(name).kill()
        self.save()

    @classmethod
    def reboot_host(cls, directory: Path, name: str, extra_environment: dict[str, str]) -> None:
        """Boot a host that has shut down for a reboot. Other processes learn of that through `refresh`."""
        with _locked(directory):
            lab = cls.load(directory.name, labs=directory.parent)
            host = lab.host(name)
            if not host.is_running:
                host.kill()  # removes its cgroups
                host.can_reboot, host.extra_environment = True, extra_environment
                host.power_on()
                lab.save()

    def refresh(self) -> None:
        """Take over the hosts that have rebooted since this process started or loaded them."""
        if stopped := [host for host in self.hosts.values() if host.init is not None and not host.is_running]:
            with suppress(FileNotFoundError):
                stored = json.loads((self.directory / "lab.json").read_text())["hosts"]
                for host in stopped:
                    host.init = _handle_from_json(stored.get(host.name))

    def form_cluster(self, report: Report = lambda _: None, *, address_pool: str = "") -> None:
        """Boot every host; initialise the cluster on the first and join the others. Safe to repeat."""
        for host in self.hosts.values():
            if not host.is_running:
                self.boot(host.name)
        first, *others = self.hosts.values()
        self.wait_for_supervisors()
        if self._cluster_id(first) is None:
            init = ["pyswarm", "init", "--advertise-addr", first.address]
            init += ["--default-addr-pool", address_pool] if address_pool else []
            report(f"{first.name}: {' '.join(init)}")
            first.run(*init, timeout_seconds=_COMMAND_SECONDS)
        # After a power cut, the manager is ready some seconds later than pyswarmd.
        self._wait_for_nodes([])
        joining = [host for host in others if self._cluster_id(host) is None]
        if joining:
            tokens = {
                is_manager: self.manager_command("join-token", "-q", role).strip()
                for is_manager, role in ((True, "manager"), (False, "worker"))
            }
            # Managers join one at a time, because Raft allows only one membership change at once.
            for host in (h for h in joining if h.plan.is_manager):
                self._join(host, tokens[True], first, report)
            with ThreadPoolExecutor(max_workers=4) as pool:
                workers = [h for h in joining if not h.plan.is_manager]
                list(pool.map(lambda h: self._join(h, tokens[False], first, report), workers))
        self._wait_for_nodes(self.hosts)

    def _join(self, host: LabHost, token: str, first: LabHost, report: Report) -> None:
        report(f"{host.name}: pyswarm join --token {token[:14]}… {first.address}:{API_PORT}")
        remote = f"{first.address}:{API_PORT}"
        join = ["pyswarm", "join", "--token", token, "--advertise-addr", host.address, remote]
        host.run(*join, timeout_seconds=_COMMAND_SECONDS)

    def wait_for_supervisors(self) -> None:
        for host in self.hosts.values():
            wait_for_start(partial(_supervisor_problem, host), [host.require_running().pid])

    def _wait_for_nodes(self, names: Collection[str]) -> None:
        """Wait until a manager answers, and reports these nodes as ready."""

        def find_problem() -> str:
            try:
                ready = {node["Hostname"] for node in self.nodes() if node["Status"] == "Ready"}
            except CommandFailed as error:
                logs = [str(host.logs) for host in self.hosts.values() if host.plan.is_manager]
                return f"no manager answers\n{error}\nSee the logs in {', '.join(logs)}."
            late = [self.hosts[name] for name in names if name not in ready]
            return "\n".join(f"node {host.name} is not ready. See the logs in {host.logs}." for host in late)

        wait_for_start(find_problem, [host.require_running().pid for host in self.hosts.values()])

    def _cluster_id(self, host: LabHost) -> str | None:
        stored = host.state / "var/lib/pyswarm/node.json"
        return json.loads(stored.read_text())["cluster_id"] if stored.exists() else None

    # -- queries

    def manager_command(self, *arguments: str, timeout_seconds: float = _COMMAND_SECONDS) -> str:
        """Run `pyswarm …` on the first running manager that answers and return its output."""
        failure: Exception | None = None
        for host in self.hosts.values():
            if host.plan.is_manager and host.is_running:
                try:
                    return host.run("pyswarm", *arguments, timeout_seconds=timeout_seconds).stdout
                except CommandFailed as error:
                    # Report the first manager's error: the others may not even be members yet.
                    failure = failure or error
        raise failure or RuntimeError("no manager of the lab is running")

    def nodes(self) -> list[dict[str, Any]]:
        """Return `node ls` as records with Docker's keys."""
        return records(self.manager_command("node", "ls", "--format", "json"))

    def wait_until(self, condition: Callable[[], bool], what: str, *, timeout_seconds: float) -> float:
        """Wait until `condition()` is true, and return the seconds it took. Raises TimeoutError naming `what`.

        For conditions that can only be observed by running a command; each check already costs a process.
        """
        started = time.monotonic()
        while not condition():
            if time.monotonic() - started > timeout_seconds:
                raise TimeoutError(f"waited {timeout_seconds} s for {what}")
            time.sleep(0.05)
        return time.monotonic() - started

    # -- down

    def down(self) -> None:
        """Stop every host and remove everything that the lab created on this machine."""
        self.directory.mkdir(parents=True, exist_ok=True)
        with _locked(self.directory):
            self.refresh()
            self._remove()

    def _remove(self) -> None:
        with ThreadPoolExecutor(max_workers=8) as pool:
            list(pool.map(lambda host: host.kill(), self.hosts.values()))
        self._fork_server.close()
        if self.registry is not None:
            self.registry.kill()
        self.switch.stop()
        shutil.rmtree(self.directory)
        with suppress(OSError):  # other labs may still use the directory
            self.directory.parent.rmdir()


@contextmanager
def running_lab(name: str, *, managers: int, workers: int, labs: Path = LABS) -> Iterator[Lab]:
    """Yield a lab with a running cluster, and always take it down afterwards."""
    lab = Lab.create(name, managers=managers, workers=workers, labs=labs)
    try:
        lab.start_network()
        lab.form_cluster()
        yield lab
    finally:
        lab.down()


def records(text: str) -> list[dict[str, Any]]:
    """Parse the output of `--format json`: one object per line."""
    return [json.loads(line) for line in text.splitlines() if line.strip()]


def _supervisor_problem(host: LabHost) -> str:
    if host.run("pyswarm", "info", check=False, timeout_seconds=_COMMAND_SECONDS).returncode == 0:
        return ""
    log = host.logs / "pyswarmd.log"
    last_lines = log.read_text(errors="replace").splitlines()[-3:]
    return "\n  ".join([f"pyswarmd on {host.name} does not answer. See {log}", *last_lines])


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Keep a reboot from starting a host while the lab is being taken down."""
    import fcntl  # `pyswarm lab --help` imports this module on Windows too

    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _handle_to_json(handle: ProcessHandle | None) -> dict[str, int] | None:
    return None if handle is None else {"pid": handle.pid, "start_ticks": handle.start_ticks}


def _handle_from_json(stored: dict[str, int] | None) -> ProcessHandle | None:
    return None if stored is None else ProcessHandle(stored["pid"], stored["start_ticks"])
