"""The output of `make package`, built once per test run, and queries for a machine that installs it."""

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from lib.installation.bare_machine import BareMachine
from lib.runtime.own_node import IMAGE, busybox_image
from lib.vm.machine import Machine

from pyswarm.deploy.lab import images

AnyMachine = Machine | BareMachine
VOLUMES = "/var/lib/pyswarm/runtime/volumes"
WAITS = ("sh", "-c", "echo kept > /data/file; trap 'exit 0' TERM; sleep 100000 & wait")


@dataclass(frozen=True)
class BuiltPackages:
    folder: Path

    def one(self, pattern: str) -> Path:
        (found,) = self.folder.glob(pattern)
        return found

    @property
    def version(self) -> str:
        return self.one("pyswarm_cluster-*.tar.gz").name.removesuffix(".tar.gz").partition("-")[2]

    @property
    def image(self) -> Path:
        """An archive with IMAGE."""
        return self.folder / "image.tar"


def built(folder: Path, *pythons: str) -> BuiltPackages:
    """Build for these interpreters, unless PYSWARM_PACKAGES names a folder that `make package` has filled."""
    if given := os.environ.get("PYSWARM_PACKAGES"):
        subprocess.run(["cp", "-a", f"{given}/.", folder], check=True)
    else:
        subprocess.run([sys.executable, "-m", "pyswarm.deploy.package", "--out", folder, *pythons], check=True)
    images.write_layout(busybox_image(), BuiltPackages(folder).image, IMAGE)
    return BuiltPackages(folder)


def listening(machine: AnyMachine) -> list[str]:
    """Return the kernel's lines of all sockets that wait for TCP or UDP."""
    lines = machine.shell("cat /proc/net/{tcp,udp}{,6} 2> /dev/null || true").splitlines()
    return [line for line in lines if line.split()[3] in ("0A", "07")]


def processes(machine: AnyMachine, word: str) -> list[str]:
    """Return the pids of those with this word among their arguments."""
    pattern = f"[{word[0]}]{word[1:]}"  # the search does not find itself
    return [path.split("/")[2] for path in machine.shell(f"grep -ls '{pattern}' /proc/[0-9]*/cmdline || true").split()]


def files_of_ours(machine: AnyMachine) -> list[str]:
    places = "/etc /opt /run /usr/{,local/}{bin,lib/systemd,share/doc} /var/{lib,log}"
    found = machine.shell(f"find {places} -maxdepth 4 -name pyswarm-lab -prune -o -name '*pyswarm*' -print || true")
    return sorted(found.split())
