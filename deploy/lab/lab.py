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
import subprocess
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from pyswarm.cli.contexts.labs import LABS as LABS
from pyswarm.cli.contexts.labs import lab_command, lab_directories
from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.heartbeat_timing import STARTUP_SECONDS_MAX
from pyswarm.common.node.lock_file import try_lock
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
        self.self_joining: set[str] = set()
        """The hosts that the user joins to the cluster. The lab only boots them."""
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
                f"`{lab_command('add', lab.directory)}` and `{lab_command('rm', lab.directory, 'HOST')}` change that."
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
        lab.self_joining = set(stored.get("self_joining", ()))
        lab.registry = _handle_from_json(stored["registry"])
        for host in lab.hosts.values():
            host.init = _handle_from_json(stored["hosts"].get(host.name))
        return lab

    @staticmethod
    def names(labs: Path = LABS) -> list[str]:
        return [directory.name for directory in lab_directories(labs)]

    def save(self) -> None:
        self.refresh()
        stored = {
            "managers": sum(host.is_manager for host in self.plan.hosts),
            "workers": sum(not host.is_manager for host in self.plan.hosts),
            "switch": _handle_to_json(self.switch.process),
            "registry": _handle_to_json(self.registry),
            "hosts": {host.name: _handle_to_json(host.init) for host in self.hosts.values()},
            "self_joining": sorted(self.self_joining & self.hosts.keys()),
        }
        self.directory.mkdir(parents=True, exist_ok=True)
        atomic_write(self.directory / "lab.json", json.dumps(stored, indent=1), sync=Sync.NONE)

    def lock_for_command(self) -> None:
        """Keep other commands from booting or deleting hosts until this process exits. Raises RuntimeError."""
        if not try_lock(self.directory / "command.lock"):
            raise RuntimeError(
                f"another command is changing lab {self.plan.name}\nWait until it has ended, and run this one again."
            )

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
            self._stop_network()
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

    def boot_hosts(self, report: Report = lambda _: None) -> None:
        """Boot the hosts that are down, and report each one's name."""
        for host in self.hosts.values():
            if not host.is_running:
                self.boot(host.name)
                report(host.name)
        self.wait_for_supervisors()

    def form_cluster(self, report: Report = lambda _: None, *, address_pool: str = "") -> None:
        """Boot every host; initialise the cluster on the first and join the others. Safe to repeat."""
        self.boot_hosts()
        self.join_hosts(report, address_pool=address_pool)

    def join_hosts(self, report: Report, *, address_pool: str = "", managers_at_once: bool = False) -> None:
        """Bring the running hosts into one cluster, and report the name of each that was outside.

        Without `managers_at_once`, the managers become Raft members in the order of their names.
        """
        hosts = [host for host in self.hosts.values() if host.name not in self.self_joining]
        if hosts and hosts[0].membership is None and not self.has_manager():
            init = ["pyswarm", "init", "--advertise-addr", hosts[0].address]
            init += ["--default-addr-pool", address_pool] if address_pool else []
            hosts[0].run(*init, timeout_seconds=_COMMAND_SECONDS)
            report(hosts[0].name)
        # After a power cut, the manager is ready some seconds later than pyswarmd.
        self.wait_for_nodes([])

        joining = [host for host in hosts if host.membership is None]
        in_order = [host for host in joining if host.plan.is_manager and not managers_at_once]
        with ThreadPoolExecutor(max_workers=4) as pool:
            joins = pool.map(partial(self.join, report=report), [host for host in joining if host not in in_order])
            for host in in_order:
                self.join(host, report)
            list(joins)
        self.wait_for_nodes([host.name for host in hosts])

    def join(self, host: LabHost, report: Report) -> None:
        arguments = self.join_arguments(is_manager=host.plan.is_manager)
        join = ["pyswarm", "join", "--advertise-addr", host.address, *arguments]
        host.run(*join, timeout_seconds=_COMMAND_SECONDS)
        report(host.name)

    def join_arguments(self, *, is_manager: bool) -> list[str]:
        """Return the token and the manager's address, for `pyswarm join` in that role."""
        manager, token = self._ask_managers(("join-token", "-q", "manager" if is_manager else "worker"))
        return ["--token", token.strip(), f"{manager.address}:{API_PORT}"]

    def wait_for_supervisors(self) -> None:
        for host in self.hosts.values():
            host.wait_for_supervisor()

    def wait_for_nodes(self, names: Collection[str]) -> None:
        """Wait until a manager answers, and reports these nodes as ready."""

        def find_problem() -> str:
            try:
                ready = {node["Hostname"] for node in self.nodes() if node["Status"] == "Ready"}
            except CommandFailed as error:
                logs = [str(host.logs) for host in self.hosts.values() if host.plan.is_manager]
                return f"no manager answers\n{error}\nSee the logs in {', '.join(logs)}."
            late = [self.hosts[name] for name in names if name not in ready]
            return "\n".join(f"node {host.name} is not ready. See the logs in {host.logs}." for host in late)

        wait_for_start(find_problem, [host.init.pid for host in self.hosts.values() if host.init is not None])

    # -- queries

    def has_manager(self) -> bool:
        """False in a new lab, and after `leave --force` on the last manager."""
        return any(host.membership is not None for host in self._managers())

    def manager_command(self, *arguments: str, timeout_seconds: float = _COMMAND_SECONDS) -> str:
        """Run `pyswarm …` on the first running manager that answers and return its output."""
        return self._ask_managers(arguments, timeout_seconds)[1]

    def answering_manager(self) -> LabHost:
        return self._ask_managers(("node", "ls", "--quiet"))[0]

    def _ask_managers(self, arguments: Sequence[str], timeout_seconds: float = _COMMAND_SECONDS) -> tuple[LabHost, str]:
        failure: Exception | None = None
        for host in self._managers():
            if host.is_running:
                try:
                    return host, host.run("pyswarm", *arguments, timeout_seconds=timeout_seconds).stdout
                except CommandFailed as error:
                    # Report the first manager's error: the others may not even be members yet.
                    failure = failure or error
        start = lab_command("up", self.directory)
        raise failure or RuntimeError(f"no manager of the lab is running; `{start}` starts them")

    def _managers(self) -> Iterator[LabHost]:
        """Yield the hosts that the lab makes managers, and then those that the user has made managers."""
        planned = [h for h in self.hosts.values() if h.plan.is_manager and h.name not in self.self_joining]
        yield from planned
        for host in self.hosts.values():
            if host not in planned and (membership := host.membership) is not None and membership.is_manager:
                yield host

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

    def stop(self, warn: Report) -> None:
        """Shut all hosts down at once, and stop the network. The disks stay.

        The managers stop first. A leader would move replicas, without their files, to a host that is a moment late.
        """

        def stop_manager(host: LabHost) -> None:
            try:
                if host.membership is not None and host.membership.is_manager:
                    host.stop_daemons()
            except (CommandFailed, subprocess.TimeoutExpired) as error:
                warn(f"the manager on {host.name} did not stop, and may have moved tasks: {error}")

        def shut_down(host: LabHost) -> None:
            if not host.is_running:
                host.kill()  # removes its cgroups
                return
            try:
                host.shut_down()
            except (CommandFailed, subprocess.TimeoutExpired) as error:
                warn(f"host {host.name} was powered off before its containers had stopped: {error}")

        with _locked(self.directory), ThreadPoolExecutor(max_workers=len(self.hosts)) as pool:
            self.refresh()
            if len(running := [host for host in self.hosts.values() if host.is_running]) > 1:
                list(pool.map(stop_manager, running))
            list(pool.map(shut_down, self.hosts.values()))
            self._stop_network()
            self.save()

    def _stop_network(self) -> None:
        if self.registry is not None:
            self.registry.kill()
            self.registry = None
        self.switch.stop()

    def down(self) -> None:
        """Stop every host and remove everything that the lab created on this machine."""
        self.directory.mkdir(parents=True, exist_ok=True)
        with _locked(self.directory):
            self.refresh()
            self._remove()

    def power_off(self) -> None:
        """Kill every process of the lab, and change none of its files."""
        with ThreadPoolExecutor(max_workers=8) as pool:
            list(pool.map(lambda host: host.kill(), self.hosts.values()))
        self._fork_server.close()
        self._stop_network()

    def _remove(self) -> None:
        self.power_off()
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
