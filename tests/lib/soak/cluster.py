"""The soak's lab: hosts with small disks and a common clock, and a laptop from which an operator deploys.

It must run in a mount namespace of its own (`isolation.py`): the disks are mounted outside the hosts, so that they
outlast reboots.
"""

import compileall
import os
import re
import shutil
import subprocess
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from operator import ne
from pathlib import Path

from lib.images.debian_image import push_to_lab
from lib.labs.cluster import Cluster
from lib.labs.lab_janitor import LABS
from lib.labs.release import install
from lib.lifecycle.removed_fixes import copy_of_sources
from lib.runtime.own_node import busybox_image
from lib.soak import probe
from lib.soak.clock import SteppedClock
from lib.soak.profiles import Profile
from lib.soak.removed_fixes import REMOVED_FIXES, edit_sources
from lib.soak.rules import LOG_ARCHIVE_MIB

from pyswarm.deploy.lab.fork_server import ForkServer
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import CommandFailed, LabHost
from pyswarm.deploy.lab.topology import REGISTRY

LEADER = "m1"
COMMAND_SECONDS = 240.0

_POOL_BYTES = 2 << 30

_CONFIG = f"""registry-mirrors = ["http://{REGISTRY}"]
raft.election-seconds = [2.0, 4.0]
logs.archive-size = "{LOG_ARCHIVE_MIB}m"
"""
"""The long election timeout keeps one leader although five hosts share two busy cores."""


_PROMPT_CLUSTER_TIME = ("manager/core/clock/agreement.py", "SETTLE_SECONDS: Final = 30.0", "SETTLE_SECONDS = 0.0")
"""The only change to the hosts' code. Managers ignore a step of their clocks for 30 s, which is half a cycle."""


class SoakCluster(Cluster):
    def __init__(self, lab: Lab, folder: Path, profile: Profile, clock: SteppedClock) -> None:
        super().__init__(lab)
        self.folder = folder
        self.profile = profile
        self.clock = clock
        self.backups = folder / "backups"
        self.home = folder / "laptop"
        self.steady_host = "w1" if profile.workers else LEADER
        """It builds, and like the leader it is never rebooted."""
        self.laptop_commands = ForkServer()
        self._credentials = ""

    def admin(self, *arguments: str, on: str = LEADER, input: str | None = None) -> str:
        """Run `pyswarm ARGUMENTS` as root on a host. Raises CommandFailed."""
        return self.lab.host(on).run("pyswarm", *arguments, timeout_seconds=COMMAND_SECONDS, input=input).stdout

    def operator(self, *arguments: str) -> str:
        """Run `pyswarm ARGUMENTS` on the laptop, which is no node, and return both outputs. Raises CommandFailed."""
        assert self.lab.switch.process is not None
        environment = {"HOME": str(self.home), "PATH": os.environ["PATH"], "PYSWARM_CREDENTIALS": self._credentials}
        result = self.laptop_commands.run(
            arguments,
            host=self.lab.switch.process.pid,
            environment=environment | self.clock.environment() | {"TMPDIR": str(self.home)},
            timeout_seconds=COMMAND_SECONDS,
            input="",
        )
        output = f"{result.stdout}{result.stderr}".strip()
        if result.returncode:
            raise CommandFailed(f"laptop: `pyswarm {' '.join(arguments)}` exited with {result.returncode}:\n{output}")
        return output

    def advance_clock(self) -> None:
        """Return once the cluster time of every manager has followed."""
        managers = [name for name, host in self.lab.hosts.items() if host.plan.is_manager]

        def last_steps() -> list[list[str]]:
            return [re.findall(".* cluster time set.*", self.log(name, "pyswarm-manager"))[-1:] for name in managers]

        before = last_steps()
        self.clock.advance(days=self.profile.days_per_cycle)
        self.until(lambda: all(map(ne, last_steps(), before)), "the managers to follow the clock")

    def create_operator(self, name: str) -> None:
        """Create a user for the stacks `app-*`, as whom the laptop acts from now on."""
        scope = ("--role=operator", "--stack=app-*", "--ports=8000-8099", "--expires=never")
        self._credentials = self.admin("user", "create", name, *scope, "--credentials").strip()


def inside(host: LabHost, path: Path | str) -> Path:
    """Return the path at which this process sees an absolute path of a host, with the host's own mounts."""
    return Path(f"/proc/{host.require_running().pid}/root{path}")


def reports_of(host: LabHost) -> Path:
    """Return the directory to which `probe.py` writes."""
    return host.state / "reports"


@contextmanager
def soak_cluster(
    folder: Path, profile: Profile, clock: SteppedClock, *, without_fix: Collection[str]
) -> Iterator[SoakCluster]:
    """Yield a cluster that has `BUSYBOX` in its registry. `isolation.py` removes the lab."""
    sources = copy_of_sources(folder / "sources")
    edit_sources(sources, (_PROMPT_CLUSTER_TIME, *(edit for name in without_fix for edit in REMOVED_FIXES[name])))
    compileall.compile_dir(sources, quiet=1)  # otherwise each daemon would compile what it imports
    shutil.copy(probe.__file__, sources / "sitecustomize.py")
    lab = Lab.create(f"s{os.getpid():x}", managers=profile.managers, workers=profile.workers, labs=folder / LABS)
    cluster = SoakCluster(lab, folder, profile, clock)
    cluster.home.mkdir()
    for host in lab.hosts.values():
        install(sources, host)
        _prepare_host(host, profile, clock)
    try:
        lab.start_network()
        lab.form_cluster()
        push_to_lab(lab, busybox_image(StopSignal="SIGKILL"), "busybox:1")
        cluster.admin("update", f"--task-history-limit={profile.task_history}")
        cluster.create_operator("operator-0")
        yield cluster
    finally:
        cluster.laptop_commands.close()


def _prepare_host(host: LabHost, profile: Profile, clock: SteppedClock) -> None:
    disk = host.state / "var"
    disk.mkdir()
    size_mib = profile.manager_disk_mib if host.plan.is_manager else profile.worker_disk_mib
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size_mib}m,mode=755", "disk", disk], check=True)
    (disk / "tmp").mkdir()
    reports_of(host).mkdir()
    host.can_reboot = True
    host.extra_config = _CONFIG + (f'volumes.pool = "{_mount_pool(host)}"\n' if profile.has_pools else "")
    host.extra_environment |= clock.environment() | {
        "PATH": f"{clock.programs}:{host.environment()['PATH']}",
        "TMPDIR": str(disk / "tmp"),
        probe.REPORTS_VARIABLE: str(reports_of(host)),
    }


def _mount_pool(host: LabHost) -> Path:
    """A pool in a file would not fit on the small disk. The loop device is released with its last mount."""
    pool, image = host.state / "pool", host.state / "pool.img"
    pool.mkdir()
    with image.open("wb") as file:
        file.truncate(_POOL_BYTES)
    subprocess.run(["mkfs.btrfs", "-q", image], check=True, capture_output=True)
    subprocess.run(["mount", "-o", "loop,noatime,nodev", image, pool], check=True)
    return pool
