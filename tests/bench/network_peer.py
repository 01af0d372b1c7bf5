"""The baseline for `network.py`: two Docker Swarm nodes on this machine, with an overlay network."""

import os
from contextlib import ExitStack
from pathlib import Path

from lib import talker
from lib.docker_swarm import DockerSwarm

from pyswarm.deploy.lab.switch import Switch

IMAGE = "talker:1"


class Peer:
    """Services are in dnsrr mode: virtual IPs need IPVS, which not every kernel has."""

    def __init__(self, stack: ExitStack, folder: Path, switch: Switch) -> None:
        self._nodes: list[DockerSwarm] = []
        for number in (0, 1):
            home = folder / f"docker{number}"
            home.mkdir()
            parent = f"pyswarm-bench-swarm-{os.getpid()}-{number}"
            node = DockerSwarm(home, parent, switch, joins=self._nodes[0] if self._nodes else None, has_rules=True)
            stack.callback(node.close)
            node.import_image(talker.image(folder).layer, f'["{talker.INSIDE}", "serve"]', IMAGE)
            self._nodes.append(node)
        self._nodes[0].docker("network", "create", "--driver", "overlay", "bench")

    def create(self, name: str, node: int, replicas: int = 1) -> None:
        id = self._nodes[node].docker("info", "--format", "{{.Swarm.NodeID}}").strip()
        where = ("--constraint", f"node.id=={id}", "--network", "bench", "--endpoint-mode", "dnsrr")
        how = ("--name", name, "--replicas", str(replicas), "--update-monitor", "1ms", "--no-resolve-image", "--quiet")
        self._nodes[0].docker("service", "create", *where, *how, IMAGE)

    def address(self, name: str, node: int) -> str:
        shown = "{{.NetworkSettings.Networks.bench.IPAddress}}"
        return self._nodes[node].docker("inspect", "--format", shown, self._container(name, node)).strip()

    def inside(self, name: str, node: int, *words: str) -> list[str]:
        return [*self._nodes[node].client, "exec", "-i", self._container(name, node), talker.INSIDE, *words]

    def scale(self, name: str, replicas: int) -> None:
        self._nodes[0].docker("service", "scale", "-d", f"{name}={replicas}")

    def _container(self, name: str, node: int) -> str:
        return self._nodes[node].docker("ps", "--quiet", "--filter", f"name=^{name}[.]").split()[0]
