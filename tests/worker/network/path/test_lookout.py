"""Two nodes probe each other through real tunnels, over a switch that drops what a test selects."""

import struct
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from lib.builders import FakeClock
from lib.peer_nodes import PORT, Node, nodes_on_a_switch, peer, views_of

from pyswarm.proto.model.network_views import MeshNews, OwnPlace, Share
from pyswarm.proto.model.networks import MTU_OPTION, DataPath
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network import namespaces
from pyswarm.worker.network.data_path import MESH_VNI, OVERLAY_VNI
from pyswarm.worker.network.path import probes
from pyswarm.worker.network.path.lookout import Lookout
from pyswarm.worker.network.path.probes import Kind, Probe
from pyswarm.worker.network.path.taps import tap
from pyswarm.worker.network.rtnetlink import Door
from pyswarm.worker.network.tunnel import End, Tunnel
from pyswarm.worker.network.views import News, Views, after

pytestmark = pytest.mark.kernel

PEERS = (peer(1), peer(2))


class Pair:
    """The probers of nodes 1 and 2, on their own clock."""

    def __init__(self, nodes: list[Node], paths: list[NodePaths]) -> None:
        self.nodes, self.paths, self.clock = nodes, paths, FakeClock()
        self.lookouts = [
            Lookout(at, DataPath(own.address, 1500), clock=self.clock) for at, own in zip(paths, PEERS, strict=True)
        ]

    def tell(self, views: Callable[[int], Views]) -> None:
        for number, (node, lookout) in enumerate(zip(self.nodes, self.lookouts, strict=True), start=1):
            node.do(lookout.converge(views(number)))

    def troubles_after(self, seconds: int) -> list[list[str]]:
        for _ in range(seconds):
            self.clock.advance(1)
            for node, lookout in zip(self.nodes, self.lookouts, strict=True):
                node.do(lookout.look())
        return [[trouble.what for trouble in lookout.troubles()] for lookout in self.lookouts]

    def lose(self, match: str) -> None:
        """Have node 2 lose such packets as they arrive."""
        chain = f"type filter hook prerouting priority raw; udp dport {PORT} {match} drop;"
        self.nodes[1].nft(f"add table ip loss; add chain ip loss in {{ {chain} }}")

    def offloads(self) -> bool:
        found = namespaces.within(self.paths[0].overlay_namespace, lambda: tap(OVERLAY_VNI))
        assert found is not None
        found.close()
        return found.offloads


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    with nodes_on_a_switch(tmp_path_factory.mktemp("lookout"), 2) as made:
        yield made[1:]


@pytest.fixture
def pair(nodes: list[Node], tmp_path: Path) -> Iterator[Pair]:
    made = Pair(nodes, [NodePaths(tmp_path / own.hostname) for own in PEERS])
    tunnels = [_tunnels(made, index) for index in (0, 1)]
    made.tell(lambda number: views_of(number, *PEERS))
    yield made
    nodes[1].nft("flush ruleset")
    for node, lookout, paths, (doors, devices) in zip(nodes, made.lookouts, made.paths, tunnels, strict=True):
        node.do(lookout.close())
        for device in devices:
            device.remove()
        for door in doors:
            door.close()
        namespaces.remove(paths.overlay_namespace)


def _tunnels(pair: Pair, index: int) -> tuple[list[Door], list[Tunnel]]:
    namespace = pair.paths[index].overlay_namespace
    machine, overlay = pair.nodes[index].run(Door), namespaces.furnish(namespace, Door)
    devices = [Tunnel("vx0", OVERLAY_VNI, overlay, made_at=(machine, namespace)), Tunnel("pswmesh", MESH_VNI, machine)]
    for device in devices:
        device.converge(End(index + 1, PEERS[index].address, PORT, 1450), PEERS)
    return [machine, overlay], devices


def test_an_open_way_is_no_trouble_and_takes_no_port(pair: Pair):
    assert pair.troubles_after(40) == [[], []]
    assert pair.nodes[0].run(Path("/proc/thread-self/net/udp").read_text).count("\n") == 2, "a heading, the tunnels"


def test_a_blocked_port_is_named_with_who_does_not_hear_whom(pair: Pair):
    pair.lose("")
    assert pair.troubles_after(15) == [[], []]
    assert pair.troubles_after(15) == [["n2 does not hear n1 on udp 4789"]] * 2
    assert "--data-path-port" in pair.lookouts[0].troubles()[0].remedy
    pair.nodes[1].nft("flush ruleset")
    assert pair.troubles_after(4) == [[], []]


def test_a_way_for_small_packets_alone_is_told_until_the_network_has_a_lower_mtu(pair: Pair):
    pair.lose("ip length > 1400")
    lost = "only small packets pass from n1 to n2 on udp 4789: those of 1450 bytes are lost"
    assert pair.troubles_after(25) == [[lost], []]
    assert MTU_OPTION in pair.lookouts[0].troubles()[0].remedy
    pair.tell(lambda number: views_of(number, *PEERS, mtu=1350))
    assert pair.troubles_after(25) == [[], []]


def test_offload_is_switched_off_where_the_card_spoils_checksums_and_that_is_said(pair: Pair):
    """Such a card leaves in the packet what the kernel has put there for it to begin with."""
    (unfinished,) = struct.unpack_from("!H", probes.encode(Probe(Kind.OFFLOADED, 1, 2)), 10 + 40)
    pair.lose(f"@th,{(16 + 40) * 8},16 {unfinished}")
    (said,), of_other = pair.troubles_after(30)
    assert said.startswith("n1 computes the checksums of packets in tunnels itself (vx0)")
    assert of_other == []
    assert not pair.offloads()


def test_offload_is_switched_on_again_where_that_does_not_help(pair: Pair):
    pair.lose(f"@th,{(16 + 42 + 13) * 8},16 {Kind.OFFLOADED << 8}")
    spoilt = "packets from n1 to n2 on udp 4789 arrive with wrong checksums, or not at all"
    assert pair.troubles_after(70) == [[spoilt], []]
    assert pair.offloads()


def test_nodes_look_through_the_mesh_at_each_other_but_not_at_one_that_is_down(pair: Pair):
    mesh = MeshNews(True, (Share("tcp", 80, 2, tasks=1),), (*PEERS, peer(3, is_down=True)))
    pair.tell(lambda number: after(Views(), [News(True, OwnPlace(number, PORT, True), mesh=(mesh,))])[0])
    assert pair.troubles_after(30) == [[], []]
    pair.lose("")
    assert pair.troubles_after(35) == [["n2 does not hear n1 on udp 4789"]] * 2


def test_a_tunnel_that_was_made_anew_is_looked_through_again(pair: Pair):
    pair.troubles_after(3)
    pair.nodes[0].ip("link", "del", "vx0", namespace=pair.paths[0].overlay_namespace)
    assert pair.troubles_after(60) == [[], ["n2 does not hear n1 on udp 4789"]]
    for door in _tunnels(pair, 0)[0]:
        door.close()
    assert pair.troubles_after(5) == [[], []]
