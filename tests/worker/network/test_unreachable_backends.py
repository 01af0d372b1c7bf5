"""Virtual IPs, DNS and the routing mesh skip backends on unreachable nodes while others are reachable."""

import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples
from lib.network.cluster import ClusterNode, NetworkCluster, listen_on_all_addresses, wait_until
from lib.network.overlay_nodes import NETWORKS, PORT, Box, endpoint

from pyswarm.proto.model.network_views import (
    Endpoint,
    LocalNodeInfo,
    MeshViewUpdate,
    NetworkService,
    NetworkViewUpdate,
    Share,
)
from pyswarm.worker.dns import records
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.datapath import reachability, rounds
from pyswarm.worker.network.dns import entries
from pyswarm.worker.network.model.backend_filter import BackendFilter
from pyswarm.worker.network.model.container_links import NetworkAddress, NetworkRequest
from pyswarm.worker.network.model.peer_paths import PeerPath, Tunnel
from pyswarm.worker.network.model.views import NetworkUpdate, Views, apply_updates

pytestmark = pytest.mark.long

VIP = "10.0.15.1"
TUNNELS = {"front": Tunnel.OVERLAY, "secret": Tunnel.ENCRYPTED}

_IDS, _NODES = st.sampled_from(sorted(TUNNELS)), st.integers(1, 3)
_ADDRESSES = st.sampled_from([f"10.0.0.{number}" for number in range(2, 6)])
_ENDPOINTS = st.builds(
    endpoint, _ADDRESSES, _NODES, st.sampled_from(["web", "web", "db", ""]), is_serving=st.booleans()
)
_NETWORK_UPDATES = _IDS.flatmap(
    lambda id: st.builds(
        NetworkViewUpdate,
        st.just(id),
        st.sampled_from([None, NETWORKS[id]]),
        st.lists(_ENDPOINTS, max_size=4).map(tuple),
        gone_endpoints=st.lists(_ADDRESSES, max_size=1).map(tuple),
    )
)
_UPDATES = st.one_of(
    st.builds(NetworkUpdate, networks=st.lists(_NETWORK_UPDATES, max_size=2).map(tuple)),
    st.builds(NetworkUpdate, gone_networks=st.tuples(_IDS)),
)
_UNREACHABLE = st.frozensets(st.builds(PeerPath, st.sampled_from(sorted(TUNNELS.values())), st.integers(2, 3)))


def _expected_serving(views: Views, unreachable: frozenset[PeerPath]) -> set[tuple[str, str]]:
    expected = set()
    for id, view in views.networks.items():
        serving = [each for each in view.endpoints.values() if each.is_serving]
        reachable = [each for each in serving if PeerPath(TUNNELS[id], each.node_number) not in unreachable]
        has_choice = {each.service_id for each in reachable} - {""}
        expected |= {(id, each.address) for each in serving if each in reachable or each.service_id not in has_choice}
    return expected


@settings(max_examples=examples(150))
@given(st.lists(st.tuples(_UNREACHABLE, st.lists(_UPDATES, min_size=1, max_size=4)), max_size=4))
def test_the_filtered_views_and_changes_hide_exactly_the_backends_that_have_a_reachable_alternative(
    steps: list[tuple[frozenset[PeerPath], list[NetworkUpdate]]],
) -> None:
    views = Views(LocalNodeInfo(1, PORT))
    backend_filter, followed = BackendFilter(views), dict[tuple[str, str], Endpoint]()
    for unreachable, update in ((unreachable, update) for unreachable, batch in steps for update in batch):
        views, changes = apply_updates(views, [update])
        filtered, changes = backend_filter.apply(views, changes, unreachable)
        for change in changes.networks:
            for old, new in change.endpoints:
                key = change.id, (old or new or Endpoint()).address
                assert followed.pop(key, None) == old
                followed |= {key: new} if new else {}
        assert followed == {(id, a): e for id, view in filtered.networks.items() for a, e in view.endpoints.items()}
        assert {key for key, each in followed.items() if each.is_serving} == _expected_serving(views, unreachable)


def test_the_dns_server_learns_of_a_hidden_backend_and_of_nothing_else() -> None:
    backends = tuple(endpoint(f"10.0.1.{number}", number, "web") for number in range(2, 200))
    views, _ = apply_updates(
        Views(), [NetworkUpdate(networks=(NetworkViewUpdate("front", NETWORKS["front"], backends),))]
    )
    _, changes = BackendFilter(views).apply(*apply_updates(views, []), frozenset({PeerPath(Tunnel.OVERLAY, 2)}))
    (record,) = entries.records_of_changes(changes)
    assert isinstance(record, records.Endpoint)
    assert (record.address, record.is_serving) == ("10.0.1.2", False)


class Topology:
    """Node 1 has a client. Nodes 2 and 3 each have a task of one service, which publishes port 8080."""

    def __init__(self, cluster: NetworkCluster) -> None:
        self.cluster = cluster
        endpoints = tuple(endpoint(f"10.0.0.{n + 1}", n, "web" if n > 1 else "") for n in (1, 2, 3))
        network = NetworkViewUpdate(
            "front", NETWORKS["front"], endpoints, (NetworkService("web", virtual_address=VIP),), cluster.peers
        )
        cluster.announce(network, MeshViewUpdate(True, tuple(Share("tcp", 8080, n, 1) for n in (2, 3)), cluster.peers))
        self.client, *backends = (
            node.join(NetworkRequest("task", (NetworkAddress("front", "front", each.address),), publishes=True))
            for node, each in zip(cluster.nodes, endpoints, strict=True)
        )
        for node in cluster.nodes[1:]:
            node.call(node.networks.publish("task", [("tcp", 8080, 80)]))
        self.paths = {
            "virtual IP": (self.client, VIP, 80),
            "virtual IPv6": (self.client, "fd00:a::f01", 80),
            "published port": (cluster.outside, "10.9.0.1", 8080),
        }
        self._tcp = {listen_on_all_addresses(box, 80): n for n, box in enumerate(backends, start=2)}
        self._udp = {box.listen("0.0.0.0", 53, socket.SOCK_DGRAM): n for n, box in enumerate(backends, start=2)}

    def all_paths_reach(self, nodes: set[int]) -> bool:
        """Whether 20 connections on each path all succeed, and reach exactly these nodes."""
        return all(self._nodes_reached(*path) == nodes for path in self.paths.values())

    def connect_at_once(self, path: str, count: int) -> list[int]:
        """Open connections without waiting in between, and return the nodes that have accepted them."""
        client, address, port = self.paths[path]
        nodes: list[int] = []
        with ExitStack() as stack:
            for _ in range(count):
                connection = stack.enter_context(client.open(address))
                connection.setblocking(False)
                connection.connect_ex((address, port))
            while len(nodes) < count and (ready := select.select(self._tcp, [], [], 10)[0]):
                for listener in ready:
                    listener.accept()[0].close()
                    nodes.append(self._tcp[listener])
        return nodes

    def udp_flow_to(self, node: int) -> socket.socket:
        flows = (self.client.call(VIP, 53, socket.SOCK_DGRAM) for _ in range(40))
        return next(flow for flow in flows if self.receiver_of(flow) == node)

    def receiver_of(self, flow: socket.socket) -> int | None:
        flow.send(b"query")
        for receiver in select.select(self._udp, [], [], 0.25)[0]:
            receiver.recv(16)
            return self._udp[receiver]
        return None

    def _nodes_reached(self, client: Box, address: str, port: int) -> set[int] | None:
        reached = set()
        for _ in range(20):
            try:
                connection = namespaces.within(client.path, lambda: socket.create_connection((address, port), 0.25))
            except TimeoutError:
                return None
            with connection:
                for listener in select.select(self._tcp, [], [], 5)[0]:
                    listener.accept()[0].close()
                    reached.add(self._tcp[listener])
        return reached


@pytest.fixture(scope="module")
def topology(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Topology]:
    directory: Path = tmp_path_factory.mktemp("unreachable")
    with pytest.MonkeyPatch.context() as patch, closing(NetworkCluster(directory, 3)) as cluster, cluster.running():
        for name in ("ROUND_SECONDS", "ATTEMPT_SECONDS"):
            patch.setattr(rounds, name, 0.1)
        yield Topology(cluster)


@contextmanager
def _dropping(node: ClusterNode, match: str, hooks: tuple[str, ...] = ("prerouting",)) -> Iterator[None]:
    rule = f"udp dport {PORT} {match} drop"
    chains = (f"chain at_{hook} {{ type filter hook {hook} priority -400; {rule}; }};" for hook in hooks)
    node.host.nft(f"table ip loss {{ {' '.join(chains)} }}")
    try:
        yield
    finally:
        node.host.nft("delete table ip loss")


@contextmanager
def _dead(node: ClusterNode) -> Iterator[None]:
    """The node sends nothing either: a repeated SYN-ACK for an earlier connection would show that it lives."""
    with _dropping(node, "", hooks=("prerouting", "postrouting")):
        yield


def _remembers_handshakes(node: ClusterNode) -> bool:
    return any(" expires " in box.nft("list ruleset") for box in (node.host, node.overlay))


@pytest.mark.kernel
@pytest.mark.parametrize(("receiver", "sender"), [(2, 1), (1, 2)], ids=["towards the backend", "from the backend"])
def test_a_loss_in_one_direction_takes_the_backend_out_until_it_ends(
    topology: Topology, receiver: int, sender: int
) -> None:
    assert wait_until(lambda: topology.all_paths_reach({2, 3}))
    flow = topology.udp_flow_to(2)
    with _dropping(topology.cluster.nodes[receiver - 1], f"ip saddr 10.9.0.{sender}"):
        assert wait_until(lambda: topology.all_paths_reach({3}))
        assert wait_until(lambda: topology.receiver_of(flow) == 3)
        assert [node.networks.conditions() for node in topology.cluster.nodes] == [(), (), ()]
    assert wait_until(lambda: topology.all_paths_reach({2, 3}))


@pytest.mark.kernel
@pytest.mark.parametrize("path", ["virtual IP", "virtual IPv6", "published port"])
def test_connections_that_a_dead_node_leaves_unanswered_go_to_another_before_the_rounds_notice(
    topology: Topology, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert wait_until(lambda: topology.all_paths_reach({2, 3}))
    monkeypatch.setattr(reachability, "MISSES_UNREACHABLE", 1_000_000)
    monkeypatch.setattr(rounds, "_PROPAGATION_SECONDS", 1_000_000)
    with _dead(topology.cluster.nodes[1]):
        # A SYN in the same timer tick as the last answer would count as answered.
        assert wait_until(lambda: not _remembers_handshakes(topology.cluster.nodes[0]))
        assert topology.connect_at_once(path, 30) == [3] * 30
    assert wait_until(lambda: topology.all_paths_reach({2, 3}))


@pytest.mark.kernel
def test_only_the_node_that_reaches_no_peer_has_a_condition_and_it_keeps_all_backends(topology: Topology) -> None:
    broken, *others = topology.cluster.nodes
    with _dropping(broken, ""):
        assert wait_until(broken.networks.conditions)
        assert broken.networks.conditions()[0].message == "this node reaches none of its peers on udp 4789"
        assert [node.networks.conditions() for node in others] == [(), ()]
        listing = lambda: broken.overlay.nft("list map ip pyswarm_overlay backends")  # noqa: E731
        assert wait_until(lambda: all(address in listing() for address in ("10.0.0.3", "10.0.0.4")))
    assert wait_until(lambda: not broken.networks.conditions() and topology.all_paths_reach({2, 3}))
