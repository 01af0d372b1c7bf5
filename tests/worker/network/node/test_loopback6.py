"""A service's published port answers at ::1 on every node. On a real kernel."""

import socket
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from lib.network.cluster import ClusterNode, NetworkCluster, wait_until

from pyswarm.proto.model.network_views import MeshViewUpdate, NetworkSettings, NetworkViewUpdate, Share
from pyswarm.worker.network.host import listeners
from pyswarm.worker.network.model.container_links import NetworkRequest
from pyswarm.worker.network.node.loopback6 import PORTS_MAX, relayed_ports

NETWORK = NetworkViewUpdate("front", NetworkSettings("front", "10.0.0.0/20", "10.0.0.1"))


def is_relayed(node: ClusterNode) -> bool:
    return "tcp . 8080 : ::1" in node.host.run(lambda: subprocess.getoutput("nft list ruleset ip6"))


def accepts_at_127(node: ClusterNode) -> bool:
    return node.host.open("").connect_ex(("127.0.0.1", 8080)) == 0


@pytest.mark.kernel
@pytest.mark.long
def test_every_node_relays_the_port_and_a_connection_outlives_it(tmp_path: Path) -> None:
    with closing(NetworkCluster(tmp_path, 2)) as cluster, cluster.running():
        own, other = cluster.nodes
        shares = (Share("tcp", 8080, 1, 1), Share("udp", 8080, 1, 1))
        cluster.announce(NETWORK, MeshViewUpdate(True, shares=shares, peers=cluster.peers))
        task = own.join(NetworkRequest("web", publishes=True))
        server, udp_server = task.listen("", 80), task.listen("", 80, socket.SOCK_DGRAM)
        own.call(own.networks.publish("web", (("tcp", 8080, 80), ("udp", 8080, 80))))
        connections = []
        for node in cluster.nodes:
            assert wait_until(lambda node=node: is_relayed(node))
            node.call(node.networks.host.resync())  # the mesh must not take the relay for a process of the host
            assert wait_until(lambda node=node: accepts_at_127(node))
            server.accept()[0].close()
            connections.append((node.host.call("::1", 8080), server.accept()[0]))
            client = node.host.call("::1", 8080, socket.SOCK_DGRAM)
            client.send(b"question")
            udp_server.sendto(b"answer", udp_server.recvfrom(16)[1])
            assert client.recv(16) == b"answer"

        own.call(own.networks.unpublish("web"))
        cluster.announce(NETWORK, MeshViewUpdate(True, peers=cluster.peers))
        assert wait_until(lambda: not is_relayed(own) and not is_relayed(other))
        for client, accepted in connections:
            with accepted:
                accepted.sendall(b"late")
                assert client.recv(16) == b"late"


@pytest.mark.kernel
@pytest.mark.long
def test_a_host_process_can_still_bind_the_port_and_gets_its_clients(tmp_path: Path) -> None:
    with closing(NetworkCluster(tmp_path, 1)) as cluster, cluster.running():
        (node,) = cluster.nodes
        cluster.announce(NETWORK, MeshViewUpdate(True, peers=cluster.peers))
        task = node.join(NetworkRequest("web", publishes=True))
        server, udp_server = task.listen("", 80), task.listen("", 80, socket.SOCK_DGRAM)
        node.call(node.networks.publish("web", (("tcp", 8080, 80), ("udp", 8080, 80))))
        assert wait_until(lambda: is_relayed(node))
        assert node.host.run(lambda: [listeners.bind_error(kind, "::", 8080) for kind in ("tcp", "udp")]) == ["", ""]

        with node.host.listen("::", 8080) as own, node.host.listen("::", 8080, socket.SOCK_DGRAM) as own_udp:
            node.call(node.networks.host.resync())
            assert wait_until(lambda: not is_relayed(node))
            node.host.call("::1", 8080)
            own.accept()[0].close()
            client = node.host.call("::1", 8080, socket.SOCK_DGRAM)
            client.send(b"first")
            assert own_udp.recv(16) == b"first"

        node.call(node.networks.host.resync())
        assert wait_until(lambda: is_relayed(node))
        node.call(node.networks.host.resync())  # follows the change of the rules on the network's thread
        node.host.call("::1", 8080)
        server.accept()[0].close()
        client.send(b"second")  # a flow that began before the rule
        assert udp_server.recv(16) == b"second"


def test_a_large_range_does_not_displace_tcp_ports_and_loopback_ports_stay_on_ipv4() -> None:
    ports = relayed_ports([*(("udp", n) for n in range(1, 9999)), ("tcp@127.0.0.1", 1), ("sctp", 2), ("tcp", 9999)])
    assert (len(ports), ports[0].target.port, ports[1].target.port) == (PORTS_MAX, 9999, 1)
