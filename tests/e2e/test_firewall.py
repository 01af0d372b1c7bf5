"""What a neighbour reaches on a real node that also runs Debian's ufw, firewalld or dockerd.

Each of them runs inside a lab host, whose /run, and the directories that it writes to, are private mounts.
"""

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from lib.docker_api.docker_hosts import DEBIANS_CLIENT, IMAGE, SOCKET, boot_dockerd, boot_ours, inside, lab_with_image
from lib.network.firewall_probes import answers_ping, is_closed, is_open, open_protocols, run_in
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.deploy.lab.images import UNPACKED
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.deploy.lab.switch import BRIDGE as SWITCH_BRIDGE
from pyswarm.deploy.lab.topology import GATEWAY
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network.host.ipam import SUBNET6, address6_of

pytestmark = [pytest.mark.thorough, pytest.mark.kernel]

NODE6, NEIGHBOUR6 = "fd77::2", "fd77::1"
OVERLAY_SUBNET, OVERLAY_GATEWAY = "10.5.0.0/24", "10.5.0.1"

SET_UP_UFW = f"""
cp -a {UNPACKED}/ufw /run/ufw
cd /run/ufw
[ -e lib ] || ln -s usr/lib lib
cp usr/share/ufw/ufw.conf usr/share/ufw/iptables/*.rules etc/ufw
"""
"""ufw is unpacked but not installed. This does in a copy what its installation would."""
UFW = (
    *("env", "PYTHONPATH=/run/ufw/usr/lib/python3/dist-packages"),
    *("/run/ufw/usr/sbin/ufw", "--rootdir=/run/ufw", "--datadir=/run/ufw"),
)


class Site:
    """A node with a task on a dual-stack overlay and three standalone containers. The lab's switch is its neighbour."""

    def __init__(self, lab: Lab, host: LabHost) -> None:
        assert lab.switch.process is not None
        self.lab, self.host = lab, host
        self.neighbour = Path(f"/proc/{lab.switch.process.pid}/ns/net")
        self.containers: dict[Path, str] = {}
        """The address on a bridge of the node, by network namespace."""

    def deploy(self) -> None:
        host, pyswarm = self.host, self.pyswarm
        host.run("ip", "address", "add", f"{NODE6}/64", "dev", "eth0", "nodad")
        run_in(self.neighbour, "ip", "address", "add", f"{NEIGHBOUR6}/64", "dev", SWITCH_BRIDGE, "nodad")
        for subnet in ("172.16.0.0/12", OVERLAY_SUBNET):
            run_in(self.neighbour, "ip", "route", "add", subnet, "via", host.address)
        run_in(self.neighbour, "ip", "route", "add", str(SUBNET6), "via", NODE6)
        pyswarm("init", "--advertise-addr", host.address)
        pyswarm("network", "create", "--ipv6", f"--subnet={OVERLAY_SUBNET}", "overlay")
        pyswarm("network", "create", "--driver=bridge", "--internal", "internal")
        ports = ("-p", "8080:80", "-p", "8080:80/udp")
        pyswarm("service", "create", "--name=web", "--network=overlay", *ports, IMAGE, "sleep", "600")
        (self.task,) = self._namespaces()
        described = pyswarm("service", "inspect", "web") + run_in(self.task, "ip", "address")
        self.overlay_addresses = {OVERLAY_GATEWAY, *re.findall(r"10\.5\.0\.\d+", described)}
        assert len(self.overlay_addresses) == 3, "the gateway, the virtual IP and the task"
        assert all(answers_ping(self.task, address, expect=True) for address in self.overlay_addresses)
        for options in ((), ("--network=internal",), ("-p", "127.0.0.1:8081:80")):
            pyswarm("run", "-d", *options, IMAGE, "sleep", "600")
        for namespace in self._namespaces():
            self.containers[namespace] = _outward_address(namespace)

    def pyswarm(self, *words: str) -> str:
        return self.host.run("pyswarm", *words).stdout

    def assert_closed(self) -> None:
        assert len(self.containers) == 4
        targets = [*self.containers.items(), (self.task, address6_of(self.containers[self.task]))]
        for namespace, address in (*targets, *((self.task, each) for each in self.overlay_addresses)):
            assert is_closed(self.neighbour, address, 80, namespace), address
            assert not answers_ping(self.neighbour, address, expect=False), address

    def assert_working(self) -> None:
        """Wait for outbound traffic, which needs the node's rules in the other firewall; then the rest has to work."""
        for neighbour, node in ((GATEWAY, self.host.address), (NEIGHBOUR6, NODE6)):
            self.until(lambda to=neighbour: len(open_protocols(self.task, to, 90, self.neighbour, expect=False)) == 2)
            assert is_open(self.neighbour, node, 8080, self.task, 80)
            assert is_open(self.task, node, 8080, self.task, 80)

    def assert_unaffected_by(self, *command: str) -> None:
        self.host.run(*command)
        self.assert_closed()
        self.assert_working()
        self.assert_closed()

    def until(self, holds: Callable[..., bool]) -> None:
        self.lab.wait_until(holds, "the other firewall", timeout_seconds=TIMEOUT_SECONDS)

    def use_private_copies(self, *directories: str) -> None:
        script = 'copy=$(mktemp -d -p /run) && cp -a "$0/." "$copy" && mount --no-mtab --bind "$copy" "$0"'
        for directory in directories:
            self.host.run("sh", "-c", script, directory)

    def _namespaces(self) -> list[Path]:
        return list(inside(self.host, NodePaths(self.host.state).run / "netns").iterdir())


def _outward_address(namespace: Path) -> str:
    """Return the address on the default route's link; a container on an internal network has no such route."""
    defaults = json.loads(run_in(namespace, "ip", "-json", "-4", "route", "show", "default"))
    if defaults:
        return json.loads(run_in(namespace, "ip", "-json", "route", "get", GATEWAY))[0]["prefsrc"]
    (link,) = json.loads(run_in(namespace, "ip", "-json", "-4", "address", "show", "eth0"))
    return link["addr_info"][0]["local"]


@pytest.fixture
def lab() -> Iterator[Lab]:
    with lab_with_image() as made:
        yield made


def test_beside_ufw(lab: Lab):
    site = Site(lab, boot_ours(lab, "m1", with_tls=False))
    site.host.run("sh", "-ec", SET_UP_UFW)
    site.deploy()
    site.assert_unaffected_by(*UFW, "--force", "enable")
    assert "-P FORWARD DROP" in site.host.run("iptables", "-S", "FORWARD").stdout
    site.assert_unaffected_by(*UFW, "route", "allow", "in", "on", "eth0")
    site.assert_unaffected_by(*UFW, "reload")
    site.assert_unaffected_by(*UFW, "disable")
    site.assert_unaffected_by("nft", "flush", "ruleset")


def test_beside_firewalld(lab: Lab):
    site = Site(lab, boot_ours(lab, "m1", with_tls=False))
    site.use_private_copies("/etc/firewalld")
    site.host.run("sh", "-c", "mkdir /run/dbus && dbus-daemon --system --fork >/dev/null 2>&1")
    site.host.run("sh", "-c", "setsid firewalld --nofork --log-target=console >/run/firewalld.log 2>&1 &")
    site.until(lambda: site.host.run("firewall-cmd", "--state", check=False).returncode == 0)
    site.deploy()
    site.assert_unaffected_by("firewall-cmd", "--reload")
    site.assert_unaffected_by("firewall-cmd", "--set-default-zone=trusted")


@pytest.mark.parametrize("forward_policy", ["DROP", "ACCEPT"])
def test_beside_dockerd(lab: Lab, forward_policy: str):
    """dockerd sets the policy to DROP only if it is the one that enables forwarding."""
    site = Site(lab, boot_dockerd(lab, "m1"))
    docker = (DEBIANS_CLIENT, "--config", "/run/work/config", "--host", f"unix://{SOCKET}")
    site.deploy()
    site.assert_unaffected_by("iptables", "-P", "FORWARD", forward_policy)
    site.host.run(*docker, "run", "-d", "--name=its", "-p", "90:80", "-p", "90:80/udp", IMAGE, "sleep", "600")
    pid = site.host.run(*docker, "inspect", "--format={{.State.Pid}}", "its").stdout.strip()
    its = inside(site.host, Path(f"/proc/{pid}/ns/net"))
    assert is_open(site.neighbour, site.host.address, 90, its, 80)
    assert is_open(its, GATEWAY, 91, site.neighbour)
    assert is_open(its, site.host.address, 8080, site.task, 80)
    assert all(is_closed(its, address, 80, namespace) for namespace, address in site.containers.items())


def test_disconnect_and_connect_through_both_clients(lab: Lab):
    host = boot_ours(lab, "m1", with_tls=False)
    docker = (DEBIANS_CLIENT, "--config", "/run/work/config", "--host", f"unix://{SOCKET}")

    def state() -> tuple[list[str], str, list[str]]:
        interfaces = host.run("pyswarm", "exec", "web", "ls", "/sys/class/net").stdout.split()
        networks = json.loads(host.run(*docker, "inspect", "web").stdout)[0]["NetworkSettings"]["Networks"]
        return interfaces, host.run(*docker, "port", "web").stdout.strip(), list(networks)

    online, offline = (["eth0", "lo"], "80/tcp -> 0.0.0.0:8080", ["bridge"]), (["lo"], "", [])
    host.run("pyswarm", "run", "-d", "--name=web", "--stop-timeout=0", "-p", "8080:80", IMAGE, "sleep", "600")
    for client in (("pyswarm",), docker):
        host.run(*client, "network", "disconnect", "bridge", "web")
        assert state() == offline
        host.run(*client, "restart", "web")
        assert state() == offline
        host.run(*client, "network", "connect", "bridge", "web")
        assert state() == online
        host.run(*client, "stop", "web")
        host.run(*client, "network", "disconnect", "--force", "bridge", "web")
        host.run(*client, "start", "web")
        assert state() == offline
        host.run(*client, "network", "connect", "bridge", "web")
