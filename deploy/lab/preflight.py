"""Check that this machine can run a lab, before anything is created."""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from pyswarm.cli.doctor.machine_findings import UNSUPPORTED_FILE_SYSTEMS, cgroup_findings, kernel_findings
from pyswarm.cli.doctor.probe_machine import probe_machine
from pyswarm.common.values.system_packages import install_advice
from pyswarm.deploy.lab.cgroups import hierarchies
from pyswarm.deploy.lab.rootless import rootless_uid
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import NodePaths

_CAPABILITIES: Final = {"CAP_SYS_ADMIN": 21, "CAP_NET_ADMIN": 12, "CAP_SYS_CHROOT": 18, "CAP_MKNOD": 27}
"""Their numbers, from linux/capability.h."""
_PACKAGES: Final = {"unshare": "util-linux", "nsenter": "util-linux", "mount": "mount", "ip": "iproute2"}
_TRIALS: Final = {
    "namespaces": ("--fork", "--pid", "--mount-proc", "--uts", "--ipc", "true"),
    "a bridge": ("ip", "link", "add", "trial", "type", "bridge"),
    "a veth pair": ("ip", "link", "add", "trial", "type", "veth"),
    "a VXLAN link": ("ip", "link", "add", "trial", "type", "vxlan", "id", "1", "dstport", "4789"),
}
"""Arguments of `unshare --net`. They find what a seccomp filter or a security module forbids, too."""
_DIRECTORY_BYTES_MAX: Final = 107 - len("/hosts/w200/run/pyswarm/runtime/spawner.sock")
"""The kernel allows 107 bytes for a socket's path, and this is a lab's longest."""
_USE_FULL_MACHINE: Final = "Use a machine or a virtual machine. A container must be started with --privileged."


def check_machine(lab_directory: Path) -> None:
    """Raise FailedPrecondition for the first thing that is missing for a lab in this folder."""
    if problem := next(_problems(lab_directory.parent), None):
        raise FailedPrecondition(f"this machine cannot run a lab: {problem[0]}", remedy=problem[1])
    if len(bytes(lab_directory)) > _DIRECTORY_BYTES_MAX:
        raise FailedPrecondition(
            f"the path {lab_directory} is too long for the lab's sockets: the limit is {_DIRECTORY_BYTES_MAX} bytes",
            remedy="Set XDG_DATA_HOME to a folder of yours with a shorter path, or choose a shorter --name.",
        )


def missing_requirement() -> str | None:
    """Return one line that names a missing privilege or kernel feature, or None."""
    return next((cause for cause, _ in _problems(None)), None)


def _problems(labs: Path | None) -> Iterator[tuple[str, str]]:
    """Yield causes and their remedies. Each check relies on those before it."""
    if os.geteuid() != 0:
        yield "this user is not root", "Run the command as root."
    effective = int(re.findall(r"CapEff:\s*(\w+)", Path("/proc/self/status").read_text())[0], 16)
    if missing := [name for name, bit in _CAPABILITIES.items() if not effective >> bit & 1]:
        yield f"root lacks {' and '.join(missing)}", _USE_FULL_MACHINE
    for program, package in _PACKAGES.items():
        if not shutil.which(program):
            yield f"`{program}` is not on the PATH", f"Run {install_advice(package)}."
    machine = probe_machine(NodePaths(labs or Path("/")))
    for finding in (*kernel_findings(machine), *cgroup_findings(machine)):
        if finding.level == "error":
            yield finding.message, finding.remedy
    for subject, arguments in _TRIALS.items():
        trial = subprocess.run(["unshare", "--net", *arguments], capture_output=True, text=True, check=False)
        if trial.returncode != 0:
            yield f"the kernel refuses to create {subject} ({' '.join(trial.stderr.split())})", _USE_FULL_MACHINE
    if rootless_uid() is None and not any(os.access(hierarchy, os.W_OK) for hierarchy in hierarchies()):
        yield "the cgroups are read-only", _USE_FULL_MACHINE
    for disk in machine.disks if labs else ():
        if disk.kind in UNSUPPORTED_FILE_SYSTEMS:
            remedy = f"Mount a disk with ext4, xfs or btrfs at {labs}; in a container, a volume."
            if rootless_uid() is not None:
                remedy = "Set XDG_DATA_HOME to a folder of yours on a local disk with ext4, xfs or btrfs."
            yield f"{labs} is on {disk.kind}, where containers cannot write", remedy
