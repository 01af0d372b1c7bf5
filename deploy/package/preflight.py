"""Print what this machine's kernel, libraries or SELinux will not allow. Installers run it before they install.

It runs the probes of `doctor` and of the daemons, and changes nothing, although the kernel may load modules. The exit
status is 1 only if no container can run on this kernel.
"""

import errno
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from pyswarm.agent_runtime.container.user_namespaces import UserNamespaceSupport
from pyswarm.agent_runtime.kernel import mounts
from pyswarm.cli.doctor.facts import Machine
from pyswarm.cli.doctor.machine_findings import (
    NEWER_KERNEL_REMEDY,
    cgroup_findings,
    kernel_findings,
    kernel_remedy,
    selinux_findings,
)
from pyswarm.cli.doctor.probe_machine import probe_machine
from pyswarm.cli.library.path_checks.facts import Finding
from pyswarm.common.values.system_packages import DRBD_MODULE_ADVICE
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network.node.kernel_probe import MissingSupport, missing_support

_VOLUME_MODULES = {"btrfs": ("cluster volumes", ""), "drbd": ("synchronous standbys", DRBD_MODULE_ADVICE)}
"""What needs each module, and how to get it."""


class Trials(NamedTuple):
    """The results of trying features out, which only root can do."""

    has_mount_api: bool
    network: MissingSupport
    user_namespace_obstacle: str


def main() -> int:
    machine = probe_machine(NodePaths(Path("/")))
    findings = list(findings_of(machine, _run_trials(machine) if machine.is_root else None))
    for finding in findings:
        print(f"{finding.level}: {finding.message}" + (f"\n  {finding.remedy}" if finding.remedy else ""))
    return int(any(finding.level == "error" for finding in findings))


def findings_of(machine: Machine, trials: Trials | None) -> Iterator[Finding]:
    """Yield the machine's limits. Only those of the kernel itself are errors: the rest can be corrected later."""
    for finding in (*kernel_findings(machine), *cgroup_findings(machine)):
        if finding.check != "kernel":
            yield finding._replace(level="warning")
        elif finding.level == "error" or trials is None:  # the trials are more exact than the other findings
            yield finding
    if trials is None:
        yield Finding("root", "note", "not running as root: networks and user namespaces were not tried")
    else:
        yield from _trial_findings(machine, trials)
    for module, (feature, remedy) in _VOLUME_MODULES.items():
        if machine.features.get(module) is False:
            yield Finding("kernel", "note", f"this node cannot hold {feature}: the kernel has no {module}", remedy)
    yield from selinux_findings(machine)


def _trial_findings(machine: Machine, trials: Trials) -> Iterator[Finding]:
    network = trials.network
    if not trials.has_mount_api:
        message = "no container can start: the kernel has no mount_setattr, which came with Linux 5.12"
        yield Finding("kernel", "error", message, "Boot a newer kernel.")
    if network.overlay:
        message = f"this node cannot join overlay networks or the routing mesh: {network.overlay}"
        yield Finding("kernel", "warning", message, f"{kernel_remedy(machine)} Use nftables 1.0.2 or later.")
    elif network.mesh:
        message = f"without the routing mesh, this node's published ports reach only its own tasks: {network.mesh}"
        yield Finding("kernel", "warning", message, NEWER_KERNEL_REMEDY)
    if network.wireguard and not network.overlay:
        yield Finding("kernel", "note", f"this node cannot encrypt its traffic to other nodes: {network.wireguard}")
    if obstacle := trials.user_namespace_obstacle:
        yield Finding("kernel", "note", f"this node cannot run containers in user namespaces: {obstacle}")


def _run_trials(machine: Machine) -> Trials:
    data = Path(machine.disks[0].path)
    existing = next(path for path in (data, *data.parents) if path.exists())
    return Trials(_has_mount_api(), missing_support(), UserNamespaceSupport(existing).obstacle)


def _has_mount_api() -> bool:
    """Try the newest system call that every container needs, on no descriptor."""
    try:
        mounts.change(-1)
    except OSError as error:
        return error.errno != errno.ENOSYS
    return True


if __name__ == "__main__":
    sys.exit(main())
