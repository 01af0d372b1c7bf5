"""Two nodes with a complete `Networks` each, whose tasks talk through an overlay and through the routing mesh.

Without `has_wireguard`, a link to a switch of its own stands for the WireGuard device.
"""

import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from lib.network.cluster import ClusterNode, NetworkCluster, wait_until
from lib.network.overlay_nodes import PORT, Box, PlainCable, Switch, endpoint

from pyswarm.proto.model.network_views import MeshViewUpdate, NetworkSettings, NetworkViewUpdate, Share
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network.model.container_links import NetworkAddress, NetworkRequest
from pyswarm.worker.network.model.peer_paths import PathState, PathStates
from pyswarm.worker.network.node.describe import detect_data_path
from pyswarm.worker.network.overlay import overlay

MARKER = b"for-the-tasks-alone"
PAYLOAD = MARKER * 1000
WAYS = ("overlay", "mesh")
UPGRADED: dict[str, Any] = {"encrypts": True, "plain_until": 2.0}
"""The role of a node that has joined before its cluster began to encrypt."""

_NETWORK = NetworkSettings("net", "10.200.0.0/20", "10.200.0.1")
_ALL_PROTOCOLS = 3
_RECEIVE_BUFFER_FORCE = 33


class EncryptedPair:
    """Node N has a task at 10.200.0.1N. That of node 2 publishes its port 80 as 8002."""

    def __init__(self, cluster: NetworkCluster, *, has_wireguard: bool, prefix: str) -> None:
        self.cluster, self._has_wireguard, self._prefix = cluster, has_wireguard, prefix
        self._cables = Switch(cluster.namespace("cables").path)
        self._hosts = {number: cluster.host(number) for number in (1, 2)}
        self.tasks: dict[int, Box] = {}
        self.role: dict[str, Any] = {}

    def __getitem__(self, number: int) -> ClusterNode:
        return self.cluster.nodes[number - 1]

    def create_nodes(self, patch: pytest.MonkeyPatch) -> None:
        if not self._has_wireguard:
            patch.setattr(overlay, "WireGuard", lambda _: PlainCable(self._cables))
        paths = {number: self.data_path(number) for number in self._hosts}
        if not paths[1].can_encrypt:
            pytest.skip("the kernel lacks WireGuard")
        self.cluster.nodes = [ClusterNode(self.cluster, n, self._hosts[n], path) for n, path in paths.items()]

    def data_path(self, number: int) -> DataPath:
        """Return what the node would report now."""
        address, paths = f"{self._prefix}{number}", NodePaths(self.cluster.directory / f"n{number}")
        if not self._has_wireguard:
            return DataPath(address, 1500, public_key=f"key{number}", can_encrypt=True)
        return self._hosts[number].run(lambda: detect_data_path(paths, address=address, towards=""))

    def start(self, **role: Any) -> None:
        self.announce(**role)
        for number in self._hosts:
            address = NetworkAddress("net", "net", f"10.200.0.1{number}")
            self.tasks[number] = self[number].join(NetworkRequest("task", (address,), publishes=True))
        self[2].call(self[2].networks.publish("task", [("tcp", 8002, 80)]))
        self._listener = self.tasks[2].listen("0.0.0.0", 80)

    def announce(self, *, only: int = 0, **role: Any) -> None:
        """Change the nodes' role, and send it with the current peers to both nodes, or `only` to one."""
        self.role |= role
        peers = self.cluster.peers
        endpoints = tuple(endpoint(f"10.200.0.1{peer.number}", peer.number) for peer in peers)
        network = NetworkViewUpdate("net", _NETWORK, endpoints, peers=peers)
        mesh = MeshViewUpdate(True, (Share("tcp", 8002, 2, 1),), peers)
        self.cluster.announce(network, mesh, only=only, **self.role)

    def states(self) -> set[PathState]:
        """Return the states of the path at its two ends."""
        ends = ((node.networks.views, node.data_path) for node in self.cluster.nodes)
        return {PathStates(views, own).of(peer) for views, own in ends for peer in views.peers.values()}

    def problems(self) -> str:
        problems = (problem for node in self.cluster.nodes for problem in node.networks.problems())
        return "\n".join(f"{problem.what}. {problem.remedy}" for problem in problems)

    def connect(self, way: str, *, seconds: float = 30.0) -> tuple[socket.socket, socket.socket]:
        """Return both ends of a connection from node 1's task, or through node 1 from outside, to node 2's task."""
        client, address = (
            (self.tasks[1], ("10.200.0.12", 80)) if way == "overlay" else (self.cluster.outside, ("10.9.0.1", 8002))
        )
        near = client.open(address[0])
        near.settimeout(seconds)
        near.connect(address)
        far = self.cluster.stack.enter_context(self._listener.accept()[0])
        far.settimeout(seconds)
        return near, far

    def is_readable(self, near: socket.socket, far: socket.socket) -> bool:
        """Send the marker both ways in full packets, and return whether it showed on the uplink of node 2."""
        with self.capturing() as frames:
            for sender, receiver in ((near, far), (far, near)):
                sender.sendall(PAYLOAD)
                with receiver.makefile("rb") as stream:
                    assert stream.read(len(PAYLOAD)) == PAYLOAD
        if self._has_wireguard:
            assert sum(map(len, frames)) > 2 * len(PAYLOAD)
        return any(MARKER in frame for frame in frames)

    @contextmanager
    def capturing(self) -> Iterator[list[bytes]]:
        """The list has the frames of node 2's uplink once the block has ended."""
        frames: list[bytes] = []
        with self._hosts[2].run(lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW)) as tap:
            tap.setsockopt(socket.SOL_SOCKET, _RECEIVE_BUFFER_FORCE, 1 << 26)
            tap.bind(("uplink", _ALL_PROTOCOLS))
            yield frames
            with suppress(BlockingIOError):
                while True:
                    frames.append(tap.recv(1 << 17, socket.MSG_DONTWAIT))

    @contextmanager
    def wireguard_blocked(self) -> Iterator[None]:
        box, rule = (self._hosts[2], f"udp dport {PORT + 1} drop") if self._has_wireguard else (self._cables, "drop")
        family, hook = ("inet", "input") if self._has_wireguard else ("bridge", "forward")
        box.nft(f"table {family} blocked {{ chain packets {{ type filter hook {hook} priority 0; {rule}; }}; }}")
        yield
        box.nft(f"delete table {family} blocked")

    @contextmanager
    def transferring(self) -> Iterator[list[tuple[socket.socket, socket.socket]]]:
        """Stream full packets both ways through each of WAYS. Fails unless all arrive. Yields an idle pair for each."""
        is_done, counts = threading.Event(), dict.fromkeys(WAYS, 0)
        errors: list[Exception] = []

        def transfer(way: str, near: socket.socket, far: socket.socket) -> None:
            try:
                while not is_done.wait(0.05):
                    for sender, receiver in ((near, far), (far, near)):
                        sender.sendall(PAYLOAD)
                        with receiver.makefile("rb") as stream:
                            assert stream.read(len(PAYLOAD)) == PAYLOAD
                    counts[way] += 1
            except (OSError, AssertionError) as error:
                errors.append(error)

        def progresses() -> bool:
            before = dict(counts)
            return wait_until(lambda: errors or all(counts[way] > before[way] + 1 for way in WAYS)) and not errors

        threads = [threading.Thread(target=transfer, args=(way, *self.connect(way))) for way in WAYS]
        for thread in threads:
            thread.start()
        try:
            assert progresses(), errors
            yield [self.connect(way) for way in WAYS]
            assert progresses(), errors
        finally:
            is_done.set()
            for thread in threads:
                thread.join()


@contextmanager
def encrypted_pair(directory: Path, *, has_wireguard: bool, prefix: str = "10.9.0.") -> Iterator[EncryptedPair]:
    """Yield the nodes running, before `start`."""
    with ExitStack() as stack:
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        cluster = stack.enter_context(closing(NetworkCluster(directory, 0)))
        pair = EncryptedPair(cluster, has_wireguard=has_wireguard, prefix=prefix)
        pair.create_nodes(patch)
        stack.enter_context(cluster.running())
        yield pair
