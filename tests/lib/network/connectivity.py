"""Check what a lab's tasks can reach and what reaches them, for the end-to-end network tests."""

import socket
import subprocess
import sys

from lib.labs.cluster import Cluster, Replica
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.worker.kernel import namespaces

PORT = 8090

_ASK = """
import socket, sys
kind, port, own_port, *nodes = sys.argv[1:]
lines = []
for node in nodes:
    family = socket.AF_INET6 if ":" in node else socket.AF_INET
    line = socket.socket(family, socket.SOCK_DGRAM if kind == "udp" else socket.SOCK_STREAM)
    line.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    line.settimeout(5)
    line.bind(("", int(own_port)))
    line.connect((node, int(port)))
    lines.append(line)
for line in lines:
    line.send(b"GET / HTTP/1.1\\r\\n\\r\\n")
    print(line.recv(1000).split()[-1].decode())
"""


class ConnectivityProbe:
    """A cluster whose services run `talker`; one of them publishes `PORT`."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.lab = cluster.lab

    def one_of(self, service: str) -> Replica:
        return self.cluster.running(service)[0]

    def execute(self, task: Replica, script: str) -> subprocess.CompletedProcess[str]:
        return self.lab.host(task.host).run("pyswarm", "container", "exec", task.id, "sh", "-c", script, check=False)

    def pages(self, task: Replica, *names: str, seconds: int = 10) -> list[str]:
        """Return which server answers a task under each name; "-" if none does within `seconds`."""
        script = f"for name in {' '.join(names)}; do timeout {seconds} wget -qO- http://$name/ || echo -; done"
        return [line.split()[0] for line in self.execute(task, script).stdout.splitlines()]

    def addresses(self, task: Replica) -> list[str]:
        """Return the addresses of a task's links, from eth0 on."""
        lines = self.execute(task, "ip -4 -o addr show scope global").stdout.splitlines()
        return [address.partition("/")[0] for _, address in sorted((w[1], w[3]) for w in map(str.split, lines))]

    def looked_up(self, task: Replica, name: str) -> set[str]:
        lines = self.execute(task, f"nslookup -type=a {name}.").stdout.splitlines()
        return {line.split()[1] for line in lines if line.startswith("Address: ")}

    def socket_of(self, task: Replica, kind: socket.SocketKind) -> socket.socket:
        """Return a socket in a task's network."""
        inside = self.lab.host(task.host).manager_socket.with_name("netns") / task.id
        made = namespaces.within(inside, lambda: socket.socket(type=kind))
        made.settimeout(TIMEOUT_SECONDS)
        return made

    def observed_sources(self, kind: str, *hosts: str, own_port: int = 0) -> list[str]:
        """Call the published port on these hosts or addresses at once, from outside; return the sources the
        task sees.
        """
        addresses = [self.lab.host(name).address if name in self.lab.hosts else name for name in hosts]
        command = self.lab.switch.command(sys.executable, "-c", _ASK, kind, str(PORT), str(own_port), *addresses)
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()

    def until_running(self, service: str, replicas: int) -> None:
        """Wait until so many run, and no other task of the service does any more."""

        def is_so() -> bool:
            alive = [r for r in self.cluster.replicas(service) if r.desired == "Running" or "Running" in r.current]
            return len(alive) == replicas and all(r.is_running for r in alive)

        self.cluster.until(is_so, f"{replicas} of {service} to run")
