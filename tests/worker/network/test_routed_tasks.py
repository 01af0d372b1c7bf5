"""Joining the proxy's network changes nothing else about a task's network. On a real kernel."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from lib.network.cluster import ClusterNode, NetworkCluster
from lib.network.overlay_nodes import endpoint, observed_source
from msgspec.structs import replace

from pyswarm.proto.model.network_views import MeshViewUpdate, NetworkService, NetworkSettings, NetworkViewUpdate
from pyswarm.proto.model.networks import PROXY_NETWORK_ID
from pyswarm.worker.network.dns import entries
from pyswarm.worker.network.model.container_links import NetworkAddress, NetworkRequest

pytestmark = [pytest.mark.kernel, pytest.mark.long]

PROXY, SHOP, VIP = "10.255.0.2", "10.255.0.3", "10.255.200.1"
ROUTES = NetworkViewUpdate(
    PROXY_NETWORK_ID,
    NetworkSettings("pyswarm-proxy", "10.255.0.0/16", "10.255.0.1", is_for_routes=True),
    (replace(endpoint(PROXY, 1, "proxy"), is_proxy=True), endpoint(SHOP, 1, "shop")),
    (NetworkService("shop", "shop", virtual_address=VIP, routed_ports=(8000,)),),
)
FRONT = NetworkViewUpdate("front", NetworkSettings("front", "10.0.0.0/20", "10.0.0.1"))
INTERNAL = NetworkViewUpdate("internal", NetworkSettings("internal", "10.0.16.0/20", "10.0.16.1", is_internal=True))


@pytest.fixture
def node(tmp_path: Path) -> Iterator[ClusterNode]:
    with closing(NetworkCluster(tmp_path, 1)) as cluster, cluster.running():
        for network in (FRONT, INTERNAL, ROUTES):
            cluster.announce(network, MeshViewUpdate())
        yield cluster.nodes[0]


def routed(request: NetworkRequest, address: str) -> NetworkRequest:
    return replace(request, on_proxy_network=NetworkAddress(PROXY_NETWORK_ID, "pyswarm-proxy", address))


@pytest.mark.parametrize(
    "plain",
    [
        pytest.param(NetworkRequest("shop"), id="no network"),
        pytest.param(NetworkRequest("shop", (NetworkAddress("front", "", "10.0.0.2"),), publishes=True), id="overlay"),
        pytest.param(NetworkRequest("shop", (NetworkAddress("internal", "", "10.0.16.2"),)), id="internal"),
    ],
)
def test_a_routed_task_gains_one_route_and_may_listen_on_its_hostname(node: ClusterNode, plain: NetworkRequest) -> None:
    proxy = node.join(routed(NetworkRequest("proxy", is_proxy=True), PROXY))
    shop, joined = node.join(plain), node.call(node.networks.join(plain))

    def routes() -> set[str]:
        return {" ".join(line.split()[:5]) for line in shop.ip("-4", "route", "show", "table", "all").splitlines()}

    before = routes()
    assert node.call(node.networks.join(routed(plain, SHOP))) == joined
    assert {route for route in routes() ^ before if " via " in route} == {"10.255.0.0/16 via 10.255.0.1 dev proxy0"}
    for listen_address in ("0.0.0.0", joined.address):
        assert observed_source(proxy, shop, listen_address, at=VIP) == PROXY


def test_the_agent_knows_the_routed_ports_but_the_dns_server_learns_nothing(node: ClusterNode) -> None:
    assert node.networks.routed_ports("shop") == (8000,)
    assert node.networks.routed_ports("other") == ()
    assert b"10.0.16.0" in node.paths.names_file.read_bytes()
    assert b"10.255." not in node.paths.names_file.read_bytes()
    assert "10.255." not in repr(list(entries.records_of_views(node.networks.views)))
