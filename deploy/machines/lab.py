"""The `lab` provider: hosts made of namespaces on this machine (`deploy/lab`), which run this installation."""

import os
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count, islice
from pathlib import Path

from pyswarm.common.sudo import sudo_remedy
from pyswarm.deploy.lab.lab import LABS, Lab, LabNotFound
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.deploy.lab.topology import LabPlan
from pyswarm.deploy.machines.interface import (
    DeployError,
    DesiredCluster,
    Machine,
    MachineState,
    Price,
    ProviderContext,
    ProviderSpec,
    Role,
)
from pyswarm.deploy.machines.shells import COMMAND_SECONDS, CommandResult, Shell, timeout_error
from pyswarm.proto.errors import Unreachable


class LabProvider:
    def __init__(self, context: ProviderContext) -> None:
        if os.geteuid() != 0:
            raise DeployError("a lab needs root to create namespaces", remedy=sudo_remedy())
        self._context = context
        self._marker = context.directory / "lab"
        """Distinguishes the deployment's lab from one with the same name that `pyswarm lab up` created."""
        self._lab: Lab | None = None
        if self._marker.exists() and context.name in Lab.names(LABS):
            self._lab = Lab.load(context.name, labs=LABS)

    def check(self, desired: DesiredCluster) -> Sequence[str]:
        try:
            LabPlan.of(desired.name, managers=desired.managers, workers=desired.workers)
        except ValueError as error:
            raise DeployError(str(error), remedy="Choose another name, or fewer hosts.") from error
        if self._lab is None and desired.name in Lab.names(LABS):
            raise DeployError(
                f"the lab {desired.name} already exists, and was not created by `pyswarm deploy`",
                remedy=f"Choose another --name, or delete it with `pyswarm lab down --name {desired.name}`.",
            )
        return ()

    def price(self, desired: DesiredCluster) -> Price:
        return Price(note=f"The lab {desired.name} runs on this machine, and costs nothing.")

    def plan(self, desired: DesiredCluster) -> Sequence[str]:
        stopped = [machine.id for machine in self.machines() if machine.state is MachineState.STOPPED]
        return [
            *(f"boot the host {name}" for name in stopped),
            *(f"create the host {name}" for name in self._new_host_names(desired)),
        ]

    def _new_host_names(self, desired: DesiredCluster) -> list[str]:
        existing = self._lab.hosts if self._lab else {}
        new: list[str] = []
        for letter, total in (("m", desired.managers), ("w", desired.workers)):
            free = (name for n in count(1) if (name := f"{letter}{n}") not in existing)
            new += islice(free, max(total - sum(name[0] == letter for name in existing), 0))
        return new

    def apply(self, desired: DesiredCluster) -> None:
        with _translate_errors():
            self._marker.touch()
            lab = self._lab = self._lab or Lab.create(
                desired.name, managers=desired.managers, workers=desired.workers, labs=LABS
            )
            lab.set_hosts([*lab.hosts, *self._new_host_names(desired)])
            lab.start_network()
            for host in lab.hosts.values():
                if not host.is_running:
                    self._context.report(f"{host.name}: booting")
                    lab.boot(host.name)
            lab.wait_for_supervisors()

    def machines(self) -> Sequence[Machine]:
        return [
            Machine(
                host.name,
                Role.MANAGER if host.plan.is_manager else Role.WORKER,
                MachineState.RUNNING if host.is_running else MachineState.STOPPED,
                host.address,
            )
            for host in (self._lab.hosts.values() if self._lab else ())
        ]

    def remove(self, machines: Sequence[Machine], desired: DesiredCluster) -> None:  # noqa: ARG002
        assert self._lab is not None
        with _translate_errors():
            self._lab.set_hosts(self._lab.hosts.keys() - {machine.id for machine in machines})

    def shell(self, machine: Machine) -> Shell:
        assert self._lab is not None
        return LabShell(self._lab.host(machine.id))

    def boot_log(self, machine: Machine) -> str:
        assert self._lab is not None
        logs = self._lab.host(machine.id).state / "var/log/pyswarm"
        files = [logs / name for name in ("init.log", "pyswarmd.log")]
        return "".join(file.read_text(errors="replace") for file in files if file.exists())

    def destroy(self) -> None:
        if self._lab is not None:
            with _translate_errors():
                self._lab.down()
            self._lab = None

    def leftovers(self) -> Sequence[str]:
        directory = LABS / self._context.name
        return [str(directory)] if self._marker.exists() and directory.exists() else []


@dataclass(frozen=True)
class LabShell:
    host: LabHost

    def run(
        self, *arguments: str, input: bytes | Path = b"", timeout_seconds: float = COMMAND_SECONDS
    ) -> CommandResult:
        assert isinstance(input, bytes), "a lab installs no package"
        self._check_running()
        try:
            result = self.host.run(*arguments, input=input.decode(), timeout_seconds=timeout_seconds, check=False)
        except subprocess.TimeoutExpired as error:
            raise timeout_error(self.host.name, timeout_seconds) from error
        return CommandResult(result.returncode, result.stdout, result.stderr)

    def command(self, *arguments: str, has_terminal: bool = False) -> Sequence[str]:  # noqa: ARG002
        self._check_running()
        environment = [f"{name}={value}" for name, value in self.host.environment().items()]
        return ["env", "-i", *environment, *self.host.command(arguments)]

    def login(self) -> Sequence[str]:
        return ["pyswarm", "lab", "exec", "--name", self.host.lab.name, self.host.name, "bash"]

    def _check_running(self) -> None:
        if not self.host.is_running:
            raise Unreachable(f"{self.host.name} is off", remedy="`pyswarm deploy up lab` boots it.")


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except (LabNotFound, RuntimeError, TimeoutError, subprocess.SubprocessError) as error:
        raise DeployError(
            str(error),
            remedy="A lab needs busybox-static, docker-registry and iproute2, and permission to create namespaces.",
        ) from error


SPEC = ProviderSpec("--name trial --workers 1", (), LabProvider, is_self_bootstrapping=False, needs_package=False)
