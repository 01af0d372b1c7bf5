"""One host of a lab: boot it, run commands on it, and power it off."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import IO, NamedTuple

from pyswarm.cli.contexts.labs import lab_command
from pyswarm.common.heartbeat_timing import STARTUP_SECONDS_MAX
from pyswarm.common.interpreter import python_command
from pyswarm.common.node.offline import OFFLINE_VARIABLE
from pyswarm.deploy.lab import init
from pyswarm.deploy.lab.cgroups import remove_cgroup_tree, set_lab_cpu_weight, thaw_cgroup_tree, with_host_cgroups
from pyswarm.deploy.lab.fork_server import ForkServer
from pyswarm.deploy.lab.host_config import merge_config
from pyswarm.deploy.lab.process import ProcessHandle, killed_on_failure, only_child, start_daemon
from pyswarm.deploy.lab.startup_wait import wait_for_start
from pyswarm.deploy.lab.switch import Lease, Switch
from pyswarm.deploy.lab.topology import PREFIX_LENGTH, REBOOT_CONFIG, HostPlan, LabPlan, cgroup_parent, config_toml
from pyswarm.deploy.lab.uplink import machine_settings
from pyswarm.deploy.lab.uplink.record import UplinkFiles, machines_file
from pyswarm.proto.paths import NodePaths

SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
BOOT_UMASK = 0o022
"""For a command that boots hosts: the lab's owner must reach its sockets, and containers their files."""
_THAW_AFTER_SECONDS = 1.0
"""By then every process of the host has received SIGKILL, so a thawed container cannot resume."""
_SHUTDOWN_SECONDS = 60
"""How long the containers of a host that shuts down may take to stop."""
_HOLD_SECONDS = 3 * _SHUTDOWN_SECONDS
_NOT_RUNNING_STATUS = 3
"""Of `pyswarm.deploy.package.node stop`."""


class Membership(NamedTuple):
    """What a host has stored about its place in a cluster."""

    node_id: str
    is_manager: bool
    uses_docker_engine: bool


@dataclass
class LabHost:
    """A lab host. The `state` directory acts as its disk, and survives a power cut."""

    lab: LabPlan
    plan: HostPlan
    state: Path
    switch: Switch
    commands: ForkServer
    uplink_files: UplinkFiles
    init: ProcessHandle | None = None
    extra_environment: dict[str, str] = field(default_factory=dict)
    """Extra variables for every process of the host from its next boot on, for tests. Loader variables such as
    LD_PRELOAD do not affect `pyswarm` commands, which were loaded when the fork server started.
    """
    extra_config: str = ""
    """Sections appended to the host's config.toml, from its next boot on."""
    can_reboot: bool = False
    """Whether `pyswarm node reboot` restarts the host, from its next boot on."""

    @property
    def name(self) -> str:
        return self.plan.name

    @property
    def address(self) -> str:
        return self.plan.address

    @property
    def is_running(self) -> bool:
        return self.init is not None and self.init.is_running

    @property
    def lab_directory(self) -> Path:
        return self.state.parents[1]

    @property
    def logs(self) -> Path:
        return self.state / "var/log/pyswarm"

    @property
    def manager_socket(self) -> Path:
        """The path of the manager's unix socket as seen from outside the host."""
        assert self.init is not None, f"host {self.name} is down"
        inside = self.state / "run/pyswarm/manager.sock"
        return Path(f"/proc/{self.init.pid}/root") / inside.relative_to("/")

    @property
    def membership(self) -> Membership | None:
        """None for a host that is in no cluster."""
        try:
            stored = json.loads((self.state / "var/lib/pyswarm/node.json").read_text())
        except FileNotFoundError:
            return None
        return Membership(stored["node_id"], stored["role"] == "manager", bool(stored.get("engine_address")))

    @property
    def lease(self) -> Lease:
        try:
            return Lease(**json.loads((self.state / "lease.json").read_text()))
        except FileNotFoundError:
            return Lease(self.name, f"{self.address}/{PREFIX_LENGTH}")

    def set_lease(self, lease: Lease) -> None:
        """Replace the plan's name and address from the next boot on. Stored, since another process does a reboot."""
        self.state.mkdir(parents=True, exist_ok=True)
        (self.state / "lease.json").write_text(json.dumps(asdict(lease)))

    def boot(self) -> None:
        """Start the host's first process and connect its network. Does nothing if it is already running."""
        if self.is_running:
            return
        self._write_disk()
        self.power_on()

    def power_on(self) -> None:
        """Boot a host that is down, with the files that its disk has."""
        set_lab_cpu_weight()
        command = [
            "unshare", "--fork", "--pid", "--mount", "--net", "--uts", "--ipc", "--mount-proc",
            "--propagation", "shared", "--kill-child",  # shared within the host, as under systemd
            *python_command(init.__file__), self.lease.hostname, str(self.state), str(self.state / "etc/hosts"),
            *([str(self.uplink_files.etc)] if self.uplink_files.load() else []),
        ]  # fmt: skip
        process = start_daemon(
            with_host_cgroups(command, description=f"Host {self.name} of pyswarm's lab {self.lab.name}"),
            stdout=subprocess.PIPE,
            stderr=(self.logs / "init.log").open("ab"),
            env=self.environment(),
        )
        assert process.stdout is not None
        with killed_on_failure(process):
            if process.stdout.readline() != b"ready\n":
                raise RuntimeError(f"host {self.name} did not start. {self.log_excerpt('init.log')}")
            if self.can_reboot:
                self._start_reboot_watcher(process.stdout)
            process.stdout.close()
            self.init = ProcessHandle.of(only_child(process.pid))
        try:
            self.switch.attach(self.name, self.init.pid, self.lease)
        except BaseException:
            # Otherwise a host without a network would be reported as running.
            self.kill()
            raise

    def wait_for_supervisor(self) -> None:
        """Raises TimeoutError."""
        self._wait_for_daemon("pyswarmd", "info")

    def wait_for_runtime(self) -> None:
        """A node also becomes ready while its runtime fails to start. Raises TimeoutError."""
        if self.membership is None or not self.membership.uses_docker_engine:
            self._wait_for_daemon("pyswarm-runtime", "image", "ls", "--quiet")

    def _wait_for_daemon(self, daemon: str, *probe: str) -> None:
        def find_problem() -> str:
            if self.run("pyswarm", *probe, check=False, timeout_seconds=2 * STARTUP_SECONDS_MAX).returncode == 0:
                return ""
            return f"{daemon} on {self.name} does not answer. {self.log_excerpt(f'{daemon}.log')}"

        wait_for_start(find_problem, [self.require_running().pid])

    def _start_reboot_watcher(self, init_output: IO[bytes]) -> None:
        """Start a shell that runs `reboot.py` if init requests a reboot, and otherwise exits with the host."""
        reboot = python_command("-m", "pyswarm.deploy.lab.reboot", str(self.lab_directory), self.name)
        reboot += [f"{name}={value}" for name, value in self.extra_environment.items()]
        with (self.logs / "init.log").open("ab") as log:
            watcher = ["sh", "-c", 'read request && cat && exec "$@"', "sh", *reboot]
            start_daemon(watcher, stdin=init_output, stdout=log, stderr=log)

    def _write_disk(self) -> None:
        for directory in ("etc/pyswarm", "var/lib/pyswarm", "var/log/pyswarm", "run/pyswarm"):
            (self.state / directory).mkdir(parents=True, exist_ok=True)
        (self.state / "var/lib/pyswarm").chmod(0o700)  # as on a real node
        self.write_hosts_file()
        config = config_toml(self.lab, self.plan) + (REBOOT_CONFIG if self.can_reboot else "")
        if uplink := self.uplink_files.load():
            config += uplink.config
            self._link_registry_certificates()
        self._write_config(config)

    def _write_config(self, wanted: str) -> None:
        """Write the lab's settings to config.toml. A copy of them tells the user's edits apart at the next boot."""
        file, copy = self.state / "etc/pyswarm/config.toml", self.state / "lab-config.toml"
        current = os.fsdecode(file.read_bytes()) if file.exists() else ""
        previous = copy.read_text() if copy.exists() else wanted

        if current in ("", previous):
            text = wanted = wanted + self.extra_config
        else:
            text = merge_config(current, previous=previous, wanted=wanted)
        if text != current:
            file.write_bytes(os.fsencode(text))
        copy.write_text(wanted)

    def log_excerpt(self, name: str) -> str:
        """Return the path of a log, and its last lines."""
        log = self.logs / name
        lines = log.read_text(errors="replace").splitlines() if log.exists() else []
        return "\n  ".join([f"See {log}", *lines[-3:]])

    def write_hosts_file(self) -> None:
        machines_entries = machines_file("hosts") if self.uplink_files.load() else ""
        (self.state / "etc/hosts").write_text(machine_settings.hosts_file(self.lab.hosts_file(), machines_entries))

    def _link_registry_certificates(self) -> None:
        """Trust the registries that the machine's Docker trusts."""
        link = self.state / "etc/docker/certs.d"
        if not os.path.lexists(link):
            link.parent.mkdir(exist_ok=True)
            link.symlink_to("/etc/docker/certs.d")

    def stop_daemons(self) -> None:
        """Stop pyswarmd ahead of `shut_down`; the containers keep running. Raises CommandFailed."""
        # init would start it again, but this gets its lock first. It ends with the host, or else by itself.
        lock = NodePaths(self.state).supervisor_lock
        self.run("setsid", "--fork", "sh", "-c", 'exec flock "$0" sleep "$1" >&- 2>&-', str(lock), str(_HOLD_SECONDS))
        stop = python_command("-m", "pyswarm.deploy.package.node", "stop", "--root", self.state)
        result = self.run(*stop, timeout_seconds=2 * _SHUTDOWN_SECONDS, check=False)
        if result.returncode not in (0, _NOT_RUNNING_STATUS):
            raise CommandFailed(result.stderr.strip())

    def shut_down(self) -> None:
        """Stop the containers gracefully, and power off. Raises CommandFailed if that cut any of them short."""
        runtime = python_command("-m", "pyswarm.agent_runtime.main", "--root", self.state)
        try:
            self.run(*runtime, "--end-containers", str(_SHUTDOWN_SECONDS), timeout_seconds=2 * _SHUTDOWN_SECONDS)
        finally:
            self.kill()

    def kill(self) -> None:
        """Simulate a power cut: SIGKILL every process of the host at once. Its disk stays."""
        # The cgroups of containers with devices, of the daemons, and of all other containers.
        cgroups = [cgroup_parent(self.lab.name, self.name) + suffix for suffix in (".apart", ".daemons", "")]
        if self.init is not None:
            # Killing the init process of a pid namespace kills all daemons and containers in it.
            try:
                self.init.kill(signal.SIGKILL, timeout_seconds=_THAW_AFTER_SECONDS)
            except TimeoutError:
                for cgroup in cgroups:
                    thaw_cgroup_tree(cgroup)
                self.init.kill(signal.SIGKILL)
            self.init = None
        for cgroup in cgroups:
            remove_cgroup_tree(cgroup)

    def environment(self) -> dict[str, str]:
        """Return the environment of a login on the host: `pyswarm` on the path, this host's root."""
        inherited = {k: v for k, v in os.environ.items() if k in ("TERM", "LANG", "HOME", "PYTHONDONTWRITEBYTECODE")}
        venv = str(Path(sys.executable).parent)
        return {
            **inherited,
            "PATH": f"{venv}:{SYSTEM_PATH}",
            "PYSWARM_ROOT": str(self.state),
            # Hosts share this machine's home directory, but must not use the contexts stored there.
            "PYSWARM_CONFIG": str(self.state / "contexts"),
            # With `sudo -E`, bash would write root's history into the user's home.
            "HISTFILE": str(self.state / "bash_history"),
            "PS1": f"root@{self.name}:\\w# ",
            **self._network_environment(),
            **self.extra_environment,
        }

    def _network_environment(self) -> dict[str, str]:
        if uplink := self.uplink_files.load():
            return uplink.environment
        connect = lab_command("up", self.lab_directory, "--uplink")
        return {OFFLINE_VARIABLE: f"This lab is sealed, and reaches nothing outside. `{connect}` connects it."}

    def command(self, arguments: Sequence[str]) -> list[str]:
        """Return the command line that runs `arguments` on this host."""
        flags = ["--pid", "--mount", "--net", "--uts", "--ipc"]
        return ["nsenter", "--target", str(self.require_running().pid), *flags, "--", *arguments]

    def require_running(self) -> ProcessHandle:
        """Return the host's first process. Raises RuntimeError if the host is down."""
        if self.init is None or not self.init.is_running:
            raise RuntimeError(f"host {self.name} is down; `{lab_command('up', self.lab_directory)}` starts it again")
        return self.init

    def run(
        self,
        *arguments: str,
        timeout_seconds: float = 60.0,
        check: bool = True,
        input: str | None = None,
        variables: Mapping[str, str] | None = None,
    ) -> subprocess.CompletedProcess[str]:
        """Run a command on the host and return it with its output as text. `variables` add to its environment."""
        result = self._run(arguments, timeout_seconds, input, {**self.environment(), **(variables or {})})
        if check and result.returncode != 0:
            text = f"{result.stdout}{result.stderr}".strip()
            raise CommandFailed(f"{self.name}: `{' '.join(arguments)}` exited with {result.returncode}:\n{text}")
        return result

    def _run(
        self, arguments: Sequence[str], timeout_seconds: float, input: str | None, environment: Mapping[str, str]
    ) -> subprocess.CompletedProcess[str]:
        command = self.command(arguments)
        if arguments[0] == "pyswarm" and self.init is not None:
            return self.commands.run(
                arguments[1:],
                host=self.init.pid,
                environment=environment,
                timeout_seconds=timeout_seconds,
                input=input or "",
            )
        return subprocess.run(
            command,
            env=environment,
            capture_output=True,
            text=True,
            timeout=timeout_seconds,
            check=False,
            input=input,
            stdin=subprocess.DEVNULL if input is None else None,
        )

    def popen(self, *arguments: str) -> subprocess.Popen[str]:
        """Start a command on the host, with text pipes for its output."""
        return subprocess.Popen(
            self.command(arguments),
            env=self.environment(),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def partition(self) -> None:
        """Disconnect the host without a carrier loss: packets are silently dropped in both directions."""
        self.switch.isolate(self.name)

    def heal(self) -> None:
        self.switch.rejoin(self.name, self.lease.bridge)


class CommandFailed(RuntimeError):
    """A command on a host exited with a status other than 0; the message holds its output."""
