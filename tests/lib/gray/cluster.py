"""The lab that the gray nemesis breaks: hosts with clocks of their own, workers with small disks, and a web service."""

import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from lib.labs import host_faults
from lib.labs.cluster import Cluster
from lib.labs.startup import new_lab
from lib.util.private_mounts import private_mounts

from pyswarm.deploy.lab.machine import LabHost

DISK_SIZE = "1G"
DISK_INODES = 20_000

SERVICE = "web"
NETWORK = "gray"
PORT = 8080

_FETCH_FROM_ALL = """
import sys, urllib.request
url, backends = sys.argv[1], int(sys.argv[2])
pages = set()
for _ in range(40 * backends):
    pages.add(urllib.request.urlopen(url, timeout=1).read())
    if len(pages) == backends:
        sys.exit(0)
sys.exit(1)
"""


class GrayCluster(Cluster):
    observer = "m1"
    """The manager that commands go to: not the broken one, on which they might hang."""

    def pyswarm(self, *arguments: str, on: str | None = None, timeout_seconds: float = 60.0) -> str:
        return super().pyswarm(*arguments, on=on or self.observer, timeout_seconds=timeout_seconds)

    def deploy(self) -> None:
        """Run one task of the web service on each node, on an overlay network and behind the routing mesh."""
        self.pyswarm("network", "create", NETWORK)
        self.create_service(SERVICE, "--mode", "global", "--publish", f"{PORT}:80")
        self.until(lambda: all(map(self.carries_traffic, self.lab.hosts.values())), "every node to carry traffic")

    def create_service(self, name: str, *options: str) -> None:
        self.pyswarm("service", "create", "-d", "--name", name, "--network", NETWORK, *options, self.web_image("1"))

    def conditions(self) -> dict[str, list[dict[str, str]]]:
        """Return the conditions of each node, by host name."""
        nodes = json.loads(self.pyswarm("node", "inspect", *(node["ID"] for node in self.nodes())))
        return {node["Description"]["Hostname"]: node["Status"].get("Conditions") or [] for node in nodes}

    def times_declared_down(self) -> Counter[str]:
        """Count by host name, from the managers' logs: a node may be down for less time than a poll takes."""
        logs = "".join(self.log(manager, "pyswarm-manager") for manager in self.managers())
        lines = [line for line in logs.splitlines() if "node is down" in line]
        return Counter({node["Hostname"]: sum(node["ID"] in line for line in lines) for node in self.nodes()})

    def runs_a_container(self, host: LabHost) -> bool:
        """Return whether the host's daemons start a container, and its DNS server answers it, within seconds."""
        tasks = self.containers(host)
        command = ["pyswarm", "exec", next(iter(tasks), SERVICE), "nslookup", "-type=a", f"{SERVICE}."]
        try:
            host.run("pyswarm", "run", "--rm", "--entrypoint", "true", self.web_image("1"), timeout_seconds=5)
            return host.run(*command, check=False, timeout_seconds=5).returncode == 0
        except (subprocess.TimeoutExpired, RuntimeError):
            return False

    def carries_traffic(self, host: LabHost) -> bool:
        """Return whether the host's published port leads to every web task, and its own task reaches all by name."""
        backends = str(len(self.lab.hosts))
        fetch = [sys.executable, "-c", _FETCH_FROM_ALL, f"http://{host.address}:{PORT}/", backends]
        if subprocess.run(self.lab.switch.command(*fetch), capture_output=True, check=False).returncode != 0:
            return False
        task = next(task.id for task in self.running(SERVICE) if task.host == host.name)
        addresses = f"nslookup -type=a tasks.{SERVICE}. | awk '/^Address: / {{print $2}}'"
        script = f"set -- $({addresses}); [ $# = {backends} ]; for ip; do timeout 1 wget -qO- http://$ip/health; done"
        return host.run("pyswarm", "exec", task, "sh", "-ec", script, check=False).returncode == 0


@contextmanager
def gray_cluster(directory: Path, *, has_clock_offsets: bool) -> Iterator[GrayCluster]:
    """Three managers and two workers. The disks are mounted in a private namespace."""
    with private_mounts(), new_lab(managers=3, workers=2, labs=directory / "labs") as lab, ExitStack() as cleanup:
        for host in lab.hosts.values():
            if has_clock_offsets:
                host_faults.enable_clock_offset(host)
            if not host.plan.is_manager:
                cleanup.enter_context(_small_disk(host, directory / f"{host.name}.img"))
        lab.start_network()
        lab.form_cluster()
        cluster = GrayCluster(lab)
        cluster.deploy()
        yield cluster


@contextmanager
def _small_disk(host: LabHost, image: Path) -> Iterator[None]:
    target = host.state / "var/lib/pyswarm"
    target.mkdir(parents=True)
    make = ["mkfs.ext4", "-q", "-m", "0", "-N", str(DISK_INODES), image, DISK_SIZE]
    subprocess.run(make, check=True, capture_output=True)
    subprocess.run(["mount", "-o", "loop", image, target], check=True)
    try:
        yield
    finally:
        host.kill()
        subprocess.run(["umount", "--lazy", target], check=True)
