"""Gray failures: what the nemesis does to a lab host that leaves it running but half broken."""

import json
import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from lib.gray.cluster import GrayCluster
from lib.labs import host_faults

from pyswarm.deploy.lab.machine import LabHost
from pyswarm.proto.model import conditions

DAY_SECONDS = 24 * 3600

IsRepaired = Callable[[], bool]
Injection = Callable[[GrayCluster, LabHost], AbstractContextManager[IsRepaired]]


@dataclass(frozen=True)
class Fault:
    """`inject` breaks a host, yields a check for the node's own repair, and on exit undoes what is left of the fault.

    The node must either repair itself or report `condition`.
    """

    name: str
    inject: Injection
    condition: str
    targets: str = "any"
    """One of "any", "worker", "manager" and "leader"."""
    blocks_tasks: bool = True
    """Whether the node must get no new task while it reports the condition."""
    stops_heartbeats: bool = False
    """Whether the node may be declared down, and its tasks replaced."""


@contextmanager
def stop_daemon(daemon: str, cluster: GrayCluster, host: LabHost) -> Iterator[IsRepaired]:
    pid = str(json.loads(host.run("cat", f"{host.state}/run/pyswarm/pyswarm-{daemon}.pid").stdout)["pid"])
    host.run("kill", f"-{signal.SIGSTOP.value}", pid)

    def is_stopped() -> bool:
        return host.run("ps", "-o", "state=", "-p", pid, check=False).stdout.startswith("T")

    yield lambda: not is_stopped() and cluster.runs_a_container(host)
    if is_stopped():
        host.run("kill", f"-{signal.SIGCONT.value}", pid)


@contextmanager
def fill_disk(cluster: GrayCluster, host: LabHost) -> Iterator[IsRepaired]:
    ballast = host.state / "var/lib/pyswarm/ballast"
    disk = os.statvfs(ballast.parent)
    with ballast.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, disk.f_bavail * disk.f_frsize - 64 * 1024)
    # The rest, which fallocate cannot take without free space for its extents. dd ends with ENOSPC.
    subprocess.run(["dd", "if=/dev/zero", f"of={ballast}.rest", "bs=1k"], capture_output=True, check=False)
    yield lambda: False
    ballast.unlink()
    Path(f"{ballast}.rest").unlink(missing_ok=True)


@contextmanager
def use_up_inodes(cluster: GrayCluster, host: LabHost) -> Iterator[IsRepaired]:
    folder = host.state / "var/lib/pyswarm/ballast.d"
    folder.mkdir()
    count = 0
    while os.statvfs(folder).f_ffree:
        (folder / str(count := count + 1)).touch()
    yield lambda: False
    subprocess.run(["rm", "-r", folder], check=True)


@contextmanager
def break_network(script: str, cluster: GrayCluster, host: LabHost) -> Iterator[IsRepaired]:
    """Run shell commands in the host's namespace; `overlay` runs one in its overlay namespace."""
    host.run("sh", "-ec", f'overlay() {{ nsenter --net="$PYSWARM_ROOT/run/pyswarm/overlay" "$@"; }}; {script}')
    yield lambda: cluster.carries_traffic(host)


@contextmanager
def jump_clock(seconds: float, cluster: GrayCluster, host: LabHost) -> Iterator[IsRepaired]:
    host_faults.set_clock_offset(host, seconds)
    yield lambda: False
    host_faults.set_clock_offset(host, 0.0)


@contextmanager
def clone_node(cluster: GrayCluster, host: LabHost) -> Iterator[IsRepaired]:
    clone = host_faults.clone_host(cluster.lab, host.name)
    yield lambda: False
    host_faults.remove_host(cluster.lab, clone.name)


def _stopped(daemon: str, condition: str = conditions.DAEMON_UNRESPONSIVE, **options) -> Fault:
    return Fault(f"stop-{daemon}", partial(stop_daemon, daemon), condition, **options)


def _network(name: str, script: str) -> Fault:
    return Fault(name, partial(break_network, script), conditions.NETWORK_UNAVAILABLE)


def _clock(name: str, days: int, targets: str) -> Fault:
    return Fault(name, partial(jump_clock, days * DAY_SECONDS), conditions.CLOCK_SKEW, targets, blocks_tasks=False)


FAULTS = (
    _stopped("runtime"),
    _stopped("worker", stops_heartbeats=True),
    _stopped("names", conditions.DNS_UNAVAILABLE),
    _stopped("manager", conditions.DAEMON_DEGRADED, targets="manager", blocks_tasks=False),
    Fault("disk-full", fill_disk, conditions.DISK_FULL, "worker"),
    Fault("disk-inodes", use_up_inodes, conditions.INODES_EXHAUSTED, "worker"),
    _network("sysctl-forwarding", "echo 0 > /proc/sys/net/ipv4/ip_forward"),
    _network("sysctl-overlay-forwarding", "overlay sh -c 'echo 0 > /proc/sys/net/ipv4/ip_forward'"),
    _network("link-bridge", "ip link delete pyswarm0"),
    _network("link-mesh", "ip link delete pswmesh"),
    _network("link-tunnel", "overlay ip link delete pswplain || overlay ip link delete pswcrypt"),
    _network("route-bridge", "ip route flush dev pyswarm0"),
    _network("route-overlay", "overlay ip route flush proto static"),
    _clock("clock-leader", 100, "leader"),
    _clock("clock-ahead", 100, "worker"),
    _clock("clock-back", -100, "any"),
    Fault("clone", clone_node, conditions.DUPLICATE_IDENTITY, "worker", blocks_tasks=False),
)
