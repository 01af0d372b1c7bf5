"""The provider `lab` with a cloud's power switch, so that `deploy stop` and `start` act on real daemons."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.machines.interface import DesiredCluster, Machine, MachineState, Price, ProviderContext
from pyswarm.deploy.machines.lab import LabProvider, LabShell
from pyswarm.deploy.machines.shells import CommandResult

_STOP_MARKER = "run/pyswarm-deploy-stopped"
_SYSTEMCTL = 'systemctl() { [ "$1" != stop ] || python3 -m pyswarm.deploy.package.node stop --root "$PYSWARM_ROOT"; }\n'
_SITECUSTOMIZE = f"""
import os, sys, time
while "pyswarm.worker.node" in sys.orig_argv and os.path.exists(os.environ["PYSWARM_ROOT"] + "/{_STOP_MARKER}"):
    time.sleep(0.2)
"""
"""Unlike systemd, a host's init restarts a stopped pyswarmd. This holds the new one back until `resume.sh`."""


class StoppableLab(LabProvider):
    """Takes over a lab of which nothing runs yet. The hosts in `unbootable` are listed as running, but stay off."""

    _lab: Lab

    def __init__(self, context: ProviderContext, *, lab: Lab, unbootable: set[str]) -> None:
        super().__init__(context)
        self._lab, self._unbootable = lab, unbootable
        if not (site := lab.directory / "site").exists():
            site.mkdir()
            (site / "sitecustomize.py").write_text(_SITECUSTOMIZE)
        for host in lab.hosts.values():
            host.extra_environment["PYTHONPATH"] = str(site)

    def machines(self) -> Sequence[Machine]:
        return [replace(m, state=MachineState.RUNNING) if m.id in self._unbootable else m for m in super().machines()]

    def remove(self, machines: Sequence[Machine], desired: DesiredCluster) -> None:
        super().remove(machines, desired)
        self._unbootable -= {machine.id for machine in machines}

    def shell(self, machine: Machine) -> LabShell:
        return _ShellWithSystemctl(self._lab.host(machine.id))

    def stop(self) -> None:
        """Workers go first, which is the worst order: a leader that still ran would see them fail."""
        for host in reversed(self._lab.hosts.values()):
            if host.is_running:
                # The ExecStop of pyswarm-containers.service.
                host.run("pyswarm-runtime", "--root", str(host.state), "--end-containers", "60", timeout_seconds=90)
                self._lab.kill(host.name)
                (host.state / _STOP_MARKER).unlink(missing_ok=True)

    def start(self) -> None:
        for name in self._lab.hosts:
            if name not in self._unbootable:
                self._lab.boot(name)

    def stopped_price(self, desired: DesiredCluster) -> Price:
        return self.price(desired)


class _ShellWithSystemctl(LabShell):
    def run(self, *arguments: str, **options: Any) -> CommandResult:
        if arguments[:2] == ("sh", "-c"):
            arguments = ("sh", "-c", _SYSTEMCTL + arguments[2], *arguments[3:])
        return super().run(*arguments, **options)
