"""The encrypting device between two nodes. Where the kernel has no WireGuard, `make vm-test` runs these."""

import base64
import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from lib.network.peer_nodes import PORT, Node, nodes_on_a_switch, peer, views_of

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.network_views import LocalNodeInfo, Peer
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.datapath import keys
from pyswarm.worker.network.datapath.guard import Guard
from pyswarm.worker.network.datapath.wireguard import DEVICE, WireGuard
from pyswarm.worker.network.model.tunnel_addressing import key_address, tunnel_address
from pyswarm.worker.network.model.views import Delta
from pyswarm.worker.network.node.describe import detect_data_path

pytestmark = [pytest.mark.kernel, pytest.mark.long]

LOST_SECONDS = 1.0


class WireGuardNode:
    """A node with its overlay namespace, its key and its device."""

    def __init__(self, node: Node, number: int, root: Path) -> None:
        self.node, self.number, self.paths = node, number, NodePaths(root)
        self.namespace = self.paths.overlay_namespace
        self.device = WireGuard(self.paths)
        namespaces.create_and_run(self.namespace, lambda: None)

    def peer(self, **others: object) -> Peer:
        return peer(self.number, public_key=keys.public_key(keys.private_key(self.paths)), **others)

    def converge(self, *peers: Peer, port: int = PORT) -> None:
        place = LocalNodeInfo(self.number, port)
        self.node.run(lambda: self.device.converge(namespace=self.namespace, place=place, peers=peers, mtu=1420))

    def reaches(self, other: "WireGuardNode", *, source: str = "", seconds: float = 20.0) -> bool:
        with (
            namespaces.within(other.namespace, lambda: socket.socket(type=socket.SOCK_DGRAM)) as listening,
            namespaces.within(self.namespace, lambda: socket.socket(type=socket.SOCK_DGRAM)) as sending,
        ):
            listening.bind(("", 9))
            listening.settimeout(seconds)
            sending.bind((source, 0))
            with suppress(OSError):  # also: the device has no key for that address
                sending.sendto(bytes(1392), (tunnel_address(other.number), 9))
                return len(listening.recv(2000)) == 1392
            return False

    def shown(self, what: str) -> list[str]:
        """Return the output of WireGuard's own program."""
        command = ["nsenter", f"--net={self.namespace}", "wg", "show", DEVICE, what]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    folder = tmp_path_factory.mktemp("wireguard")
    with nodes_on_a_switch(folder, 2) as made:
        if not made[1].run(lambda: detect_data_path(NodePaths(folder), address="", towards="")).public_key:
            pytest.skip("the kernel lacks WireGuard")
        yield made


@pytest.fixture
def ends(nodes: list[Node], tmp_path: Path) -> Iterator[list[WireGuardNode]]:
    made = [WireGuardNode(nodes[number], number, tmp_path / str(number)) for number in (1, 2)]
    yield made
    for end in made:
        end.device.remove(end.namespace)
        namespaces.remove(end.namespace)


@pytest.mark.parametrize("prefix", ["10.9.0.", "fd09::"])
def test_nodes_reach_each_other_at_their_tunnel_addresses(ends: list[WireGuardNode], prefix: str):
    one, other = ends
    for end in ends:
        end.converge(*(each.peer(address=f"{prefix}{each.number}") for each in ends))
    assert one.reaches(other)
    assert other.reaches(one)
    key = other.peer().public_key
    assert one.shown("allowed-ips") == [f"{key}\t240.0.0.2/32 {key_address(2, base64.b64decode(key))}/32"]
    assert one.shown("listen-port") == [str(PORT + 1)]


def test_a_node_cannot_send_as_another_one(ends: list[WireGuardNode]):
    one, other = ends
    for end in ends:
        end.converge(one.peer(), other.peer())
    one.node.ip("address", "add", tunnel_address(7), "dev", DEVICE, namespace=one.namespace)
    assert one.reaches(other, source=tunnel_address(1))
    assert not one.reaches(other, source=tunnel_address(7), seconds=LOST_SECONDS)


def test_a_second_worker_keeps_the_sessions_and_repairs_what_differs(ends: list[WireGuardNode]):
    one, other = ends
    many = [peer(n, address="10.9.0.9", public_key=base64.b64encode(os.urandom(32)).decode()) for n in range(3, 700)]
    one.converge(other.peer(), *many)
    other.converge(one.peer())
    assert one.reaches(other)
    session = [line for line in one.shown("latest-handshakes") if not line.endswith("\t0")]
    one.device = WireGuard(one.paths)
    one.converge(other.peer(), many[-1], peer(800, public_key="not a key"), peer(801))
    assert sorted(one.shown("latest-handshakes")) == sorted([*session, f"{many[-1].public_key}\t0"])


def test_peers_can_be_added_rekeyed_and_removed(ends: list[WireGuardNode]):
    one, other = ends
    one.converge()
    other.converge(one.peer())
    assert not one.reaches(other)
    before = other.peer()
    one.device.follow([Delta(None, before)])
    assert one.reaches(other)
    keys.key_file(other.paths).unlink()
    other.converge(one.peer())
    one.device.follow([Delta(before, other.peer())])
    assert one.reaches(other)
    one.device.follow([Delta(other.peer(), None)])
    assert one.shown("peers") == []


def test_encrypted_packets_leave_with_the_data_address_whichever_the_kernel_would_choose(ends: list[WireGuardNode]):
    one, other = ends
    one.node.ip("address", "add", "10.9.0.101/24", "dev", "uplink")
    peers = one.peer(address="10.9.0.101"), other.peer()
    guards = [Guard(DataPath(each.address)) for each in peers]
    try:
        for end, guard in zip(ends, guards, strict=True):
            end.node.do(guard.converge(views_of(end.number, *peers, is_encrypted=True)))
            end.converge(*peers)
        assert one.reaches(other)
        assert other.reaches(one)
    finally:
        for end, guard in zip(ends, guards, strict=True):
            end.node.do(guard.remove_everything())
            end.node.do(guard.close())


def test_a_port_in_use_is_reported_and_removing_the_device_frees_its_port(ends: list[WireGuardNode]):
    one, _ = ends
    one.converge()
    one.device.remove(one.namespace)
    with one.node.run(lambda: socket.socket(type=socket.SOCK_DGRAM)) as another:
        another.bind(("", PORT + 1))
        with pytest.raises(FailedPrecondition, match="udp 4790"):
            one.converge()
    one.converge()
