"""The baseline for `network.py`: two Docker Swarm nodes on this machine, with an overlay network."""

import os
from contextlib import ExitStack
from pathlib import Path

from lib.applications import talker
from lib.docker_api.docker_swarm import DockerSwarm

from pyswarm.deploy.lab.switch import Switch

IMAGE = "localhost/talker:1"


class Peer:
    """Services are in dnsrr mode: virtual IPs need IPVS, which not every kernel has."""

    def __init__(self, stack: ExitStack, folder: Path, switch: Switch) -> None:
        self._folder = folder
        self.nodes: list[DockerSwarm] = []
        for number in (0, 1):
            home = folder / f"docker{number}"
            home.mkdir()
            parent = f"pyswarm-bench-swarm-{os.getpid()}-{number}"
            node = DockerSwarm(home, parent, switch, joins=self.nodes[0] if self.nodes else None, has_rules=True)
            stack.callback(node.close)
            self.nodes.append(node)

    def set_up_network(self) -> None:
        """Import the image and create the network."""
        for node in self.nodes:
            node.import_image(talker.image(self._folder).layer, f'["{talker.INSIDE}", "serve"]', IMAGE)
        self.nodes[0].docker("network", "create", "--driver", "overlay", "bench")

    def create(self, name: str, node: int, replicas: int = 1) -> None:
        id = self.nodes[node].docker("info", "--format", "{{.Swarm.NodeID}}").strip()
        where = ("--constraint", f"node.id=={id}", "--network", "bench", "--endpoint-mode", "dnsrr")
        how = ("--name", name, "--replicas", str(replicas), "--update-monitor", "1ms", "--no-resolve-image", "--quiet")
        self.nodes[0].docker("service", "create", *where, *how, IMAGE)

    def address(self, name: str, node: int) -> str:
        shown = "{{.NetworkSettings.Networks.bench.IPAddress}}"
        return self.nodes[node].docker("inspect", "--format", shown, self._container(name, node)).strip()

    def inside(self, name: str, node: int, *words: str) -> list[str]:
        return [*self.nodes[node].client, "exec", "-i", self._container(name, node), talker.INSIDE, *words]

    def scale(self, name: str, replicas: int) -> None:
        self.nodes[0].docker("service", "scale", "-d", f"{name}={replicas}")

    def _container(self, name: str, node: int) -> str:
        return self.nodes[node].docker("ps", "--quiet", "--filter", f"name=^{name}[.]").split()[0]
