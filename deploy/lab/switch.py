"""The network between a lab's hosts: a bridge in a separate network namespace, where the registry also runs.

The namespace is held by one process (`sleep infinity`), so killing that process leaves nothing behind.
"""

import subprocess
from dataclasses import dataclass

from pyswarm.deploy.lab.process import ProcessHandle, killed_on_failure, only_child, start_daemon
from pyswarm.deploy.lab.topology import GATEWAY, PREFIX_LENGTH

BRIDGE = "br0"
BRIDGE_MAC = "02:00:0a:4d:00:01"


@dataclass(frozen=True)
class Lease:
    """What a host gets at boot, as from DHCP, and the bridge that it is wired to. `address` has a prefix length."""

    hostname: str
    address: str
    gateway: str = GATEWAY
    bridge: str = BRIDGE


@dataclass
class Switch:
    process: ProcessHandle | None = None

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.is_running

    def start(self) -> None:
        """Create the namespace and the bridge; does nothing when they exist."""
        if self.is_running:
            return
        parent = start_daemon(
            ["unshare", "--net", "--fork", "--kill-child", "sh", "-c", "echo ready; exec sleep infinity >/dev/null"],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
        assert parent.stdout is not None
        try:
            with killed_on_failure(parent):
                parent.stdout.readline()
                parent.stdout.close()
                self.process = ProcessHandle.of(only_child(parent.pid))
                self._make_bridge()
        except BaseException:
            self.process = None
            raise

    def _make_bridge(self) -> None:
        self.ip("link", "set", "lo", "up")
        # Use a fixed address, or the bridge would take its lowest port's address, and change it when that host dies.
        self.ip("link", "add", BRIDGE, "address", BRIDGE_MAC, "type", "bridge")
        self.ip("address", "add", f"{GATEWAY}/{PREFIX_LENGTH}", "dev", BRIDGE)
        self.ip("link", "set", BRIDGE, "up")

    def stop(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process = None

    def command(self, *arguments: str) -> list[str]:
        """Return the command line that runs `arguments` in the switch's namespace, outside all hosts."""
        if self.process is None or not self.process.is_running:
            raise RuntimeError("the lab's network is down; `pyswarm lab up` starts it again")
        return self.process.network_command(*arguments)

    def ip(self, *arguments: str) -> None:
        subprocess.run(self.command("ip", *arguments), check=True, capture_output=True, text=True)

    def attach(self, host: str, pid: int, lease: Lease) -> None:
        """Give the namespace of process `pid` an `eth0` with the lease's address, wired to its bridge."""
        # A host that was just killed may still have its port, since the kernel destroys namespaces in the background. A
        # missing port is not an error; any other problem surfaces in the next commands.
        subprocess.run(self.command("ip", "link", "delete", _port(host)), check=False, capture_output=True)
        self.ip("link", "add", _port(host), "type", "veth", "peer", "name", "eth0", "netns", str(pid))
        self.ip("link", "set", _port(host), "master", lease.bridge, "up")
        inside = ProcessHandle.of(pid).network_command("ip")
        for arguments in (
            ["address", "add", lease.address, "dev", "eth0"],
            ["link", "set", "eth0", "up"],
            ["route", "add", "default", "via", lease.gateway],
        ):
            subprocess.run([*inside, *arguments], check=True, capture_output=True, text=True)

    def isolate(self, host: str) -> None:
        self.ip("link", "set", _port(host), "nomaster")

    def rejoin(self, host: str, bridge: str = BRIDGE) -> None:
        self.ip("link", "set", _port(host), "master", bridge)


def _port(host: str) -> str:
    return f"port-{host}"
