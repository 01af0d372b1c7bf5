"""All kernel state that a node's network depends on is restored and named in the log, on a real kernel."""

import re
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from lib.network.cluster import NetworkCluster, listen_on_all_addresses, wait_until
from lib.network.overlay_nodes import NETWORKS, Box, endpoint

from pyswarm.proto.model.conditions import NETWORK_UNAVAILABLE
from pyswarm.proto.model.network_views import MeshViewUpdate, NetworkService, NetworkSettings, NetworkViewUpdate, Share
from pyswarm.proto.model.standalone import PortBinding
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.kernel.rtnetlink import RtnetlinkSocket
from pyswarm.worker.network.host.joining import AttachOptions
from pyswarm.worker.network.local_bridges.layout import BridgePort
from pyswarm.worker.network.model.container_links import NetworkAddress, NetworkRequest
from pyswarm.worker.network.repair import container_ends
from pyswarm.worker.network.standalone.sandbox import Sandbox, SandboxAttachment

pytestmark = [pytest.mark.kernel, pytest.mark.long]

VIP, VIP6 = "10.0.15.1", "fd00:a::f01"
LOCAL_NETWORK = NetworkSettings("local", "172.20.0.0/24", "172.20.0.1", is_local=True)
OWN_ID, OWN_NETWORK_ID = "c" * 64, "d" * 64
OWN_ATTACHMENT = SandboxAttachment(OWN_NETWORK_ID, LOCAL_NETWORK, "172.20.0.2", "eth0")
OWN_PORT = BridgePort(OWN_ID, Path(), OWN_ATTACHMENT, frozenset())
OWN_VETH, OWN_BRIDGE, DNS_PORT = OWN_PORT.name, OWN_PORT.network.default_name, OWN_PORT.network.dns_port


class Topology:
    """Node 1 has a task that publishes 8081 and a standalone container that publishes 8083; node 2's task has 8082."""

    def __init__(self, cluster: NetworkCluster) -> None:
        self.cluster, self.node = cluster, cluster.nodes[0]
        endpoints = (endpoint("10.0.0.2", 1), endpoint("10.0.0.3", 2, "web"))
        services = (NetworkService("web", virtual_address=VIP),)
        shares = tuple(Share("tcp", 8080 + number, number, 1, has_ipv6=True) for number in (1, 2))
        tasks = []
        with cluster.running():
            network = NetworkViewUpdate("front", NETWORKS["front"], endpoints, services, cluster.peers)
            cluster.announce(network, MeshViewUpdate(True, shares, cluster.peers))
            for number, node in enumerate(cluster.nodes, start=1):
                place = NetworkAddress("front", "front", endpoints[number - 1].address)
                tasks.append(node.join(NetworkRequest(f"task{number}", (place,), publishes=True)))
                node.call(node.networks.publish(f"task{number}", [("tcp", 8080 + number, 80)]))
            port = PortBinding(target_port=80, protocol="tcp", host_address="0.0.0.0", host_port=8083)
            presence = Sandbox(
                OWN_ID, "own", attach_options=AttachOptions(""), attachments=(OWN_ATTACHMENT,), ports=(port,)
            )
            self.node.call(self.node.networks.standalone.put(presence))
        standalone = Box(self.node.networks.host.namespace_of(OWN_ID), cluster.stack)
        cluster.stack.callback(lambda: self.node.call(self.node.networks.standalone.remove(OWN_ID)))
        self.places = {"host": self.node.host, "overlay": self.node.overlay, "task": tasks[0], "standalone": standalone}
        for box in (*tasks, standalone, self.node.host, cluster.outside):
            listen_on_all_addresses(box, 80)
        self.node.overlay.listen("127.0.0.11", 53)

    def run(self, place: str, command: str) -> None:
        enter = ["nsenter", f"--net={self.places[place].path}"]
        subprocess.run([*enter, "sh", "-ec", command], check=True)

    def failing_connections(self) -> list[str]:
        outside, (host, _, task, standalone) = self.cluster.outside, self.places.values()
        connections = {
            "published port": (outside, "10.9.0.1", 8081),
            "published port, IPv6": (outside, "fd09::1", 8081),
            "published port on localhost": (host, "127.0.0.1", 8081),
            "mesh as the entry": (outside, "10.9.0.1", 8082),
            "mesh as the entry, IPv6": (outside, "fd09::1", 8082),
            "mesh as the backend": (outside, "10.9.0.2", 8081),
            "outbound": (task, "10.9.0.200", 80),
            "outbound, IPv6": (task, "fd09::200", 80),
            "virtual IP": (task, VIP, 80),
            "virtual IP, IPv6": (task, VIP6, 80),
            "name server": (task, "127.0.0.11", 53),
            "standalone's port": (outside, "10.9.0.1", 8083),
            "standalone's address": (host, "172.20.0.2", 80),
            "standalone's gateway": (standalone, "172.20.0.1", 80),
            "standalone's name server": (standalone, "127.0.0.11", 53),
            "standalone's outbound": (standalone, "10.9.0.200", 80),
            "standalone to the mesh": (standalone, "10.9.0.1", 8082),
            "standalone to a task's port": (standalone, "10.9.0.1", 8081),
            "task to the standalone's port": (task, "10.9.0.1", 8083),
        }
        return [name for name, connection in connections.items() if not _connects(*connection)]


def _connects(client: Box, address: str, port: int) -> bool:
    try:
        namespaces.within(client.path, lambda: socket.create_connection((address, port), timeout=0.25)).close()
    except OSError:
        return False
    return True


@pytest.fixture(scope="module")
def topology(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Topology]:
    with closing(NetworkCluster(tmp_path_factory.mktemp("repair"), 2)) as cluster:
        topology = Topology(cluster)
        with cluster.running():
            assert wait_until(lambda: not topology.failing_connections()), topology.failing_connections()
        yield topology


def _sysctl(setting: str) -> tuple[str, str]:
    """Return a command that breaks a sysctl, and the name that the log must have."""
    key, value = setting.split("=")
    return f"echo {value} > /proc/sys/net/{key.replace('.', '/')}", f"net.{key}="


MESH_TABLE = "table 7369591"

DAMAGE = [
    ("host", *_sysctl("ipv4.ip_forward=0")),
    ("host", *_sysctl("ipv4.conf.uplink.forwarding=0")),
    ("host", *_sysctl("ipv4.conf.pyswarm0.forwarding=0")),
    ("host", *_sysctl("ipv4.conf.pyswarm0.route_localnet=0")),
    ("host", *_sysctl("ipv6.conf.all.forwarding=0")),
    ("host", *_sysctl("ipv6.conf.pyswarm0.disable_ipv6=1")),
    ("host", *_sysctl("ipv4.conf.pswmesh.forwarding=0")),
    ("host", *_sysctl("ipv4.conf.pswmesh.rp_filter=1")),
    ("host", "ip link del pyswarm0", "bridge pyswarm0"),
    ("host", "ip link set pyswarm0 down; ip link set pyswarm0 name other up", "bridge pyswarm0"),
    ("host", "ip link set pyswarm0 down", "pyswarm0 up"),
    ("host", "ip link set pyswarm0 mtu 576", "pyswarm0 mtu 1500"),
    ("host", "ip link set pyswarm0 address 02:00:00:00:09:09", "pyswarm0 MAC address"),
    ("host", "ip -4 address flush dev pyswarm0", "pyswarm0 address 172.30.0.1/16"),
    ("host", "ip -6 address flush dev pyswarm0", "pyswarm0 address fe80::1/64"),
    ("host", "ip route del 172.30.0.0/16", "pyswarm0 route 172.30.0.0/16"),
    ("host", "ip route replace blackhole 172.30.0.0/16", "pyswarm0 route 172.30.0.0/16"),
    ("host", "ip route del local 172.30.0.1 table local", "pyswarm0 local route 172.30.0.1"),
    ("host", "ip -6 route del fd70:7377:6e6f:6465::/64", "pyswarm0 route fd70:7377:6e6f:6465::/64"),
    ("host", "ip link set pswtask1 down", "pswtask1 up"),
    ("host", "ip link set pswtask1 nomaster", "pswtask1 master pyswarm0"),
    ("host", "ip link set pswtask1 mtu 576", "pswtask1 mtu 1500"),
    ("host", "ip link set pswtask1 type bridge_slave hairpin off", "pswtask1 hairpin on"),
    ("host", "ip link set pswtask1 type bridge_slave isolated on", "pswtask1 isolated off"),
    ("host", "ip link del pswtask1", "veth pswtask1"),
    ("host", "ip link set pswtask1 down; ip link set pswtask1 name other", "veth pswtask1"),
    ("host", f"ip link del {OWN_VETH}", f"veth {OWN_VETH}"),
    ("host", f"ip link set {OWN_VETH} down; ip link set {OWN_VETH} name other", f"veth {OWN_VETH}"),
    ("host", f"ip link set {OWN_VETH} nomaster", f"{OWN_VETH} master {OWN_BRIDGE}"),
    ("host", f"ip link set {OWN_VETH} type bridge_slave isolated on", f"{OWN_VETH} isolated off"),
    ("host", f"ip link del {OWN_BRIDGE}", f"bridge {OWN_BRIDGE}"),
    ("host", f"ip link set {OWN_BRIDGE} down; ip link set {OWN_BRIDGE} name other", f"bridge {OWN_BRIDGE}"),
    ("host", f"ip link set {OWN_BRIDGE} group default", f"bridge {OWN_BRIDGE}"),
    ("host", f"ip link set {OWN_BRIDGE} down", f"{OWN_BRIDGE} up"),
    ("host", "ip route del 172.20.0.0/24", f"{OWN_BRIDGE} route 172.20.0.0/24"),
    ("host", f"ip link del {DNS_PORT}", f"veth {DNS_PORT}"),
    ("host", "ip link del pswmesh", "pswmesh|pyswarm_mesh"),
    ("host", "ip link set pswmesh down", "pswmesh up"),
    ("host", "ip -6 address flush dev pswmesh", "pswmesh address fd70"),
    ("host", "ip neigh del 240.0.0.0 dev pswmesh", "pswmesh neighbour 240.0.0.0"),
    ("host", "bridge fdb del 02:50:00:00:00:02 dev pswmesh", "pswmesh FDB entry 02:50:00:00:00:02"),
    ("host", f"ip route replace blackhole default {MESH_TABLE}", f"pswmesh route 0.0.0.0/0 {MESH_TABLE}"),
    ("host", "ip rule del priority 90", "routing rule 90"),
    ("host", "ip -6 rule del priority 90", "routing rule 90"),
    ("host", "nft flush ruleset", "nftables table ip pyswarm"),
    ("host", "nft flush map ip pyswarm single", "nftables table ip pyswarm"),
    ("host", "nft insert rule ip6 pyswarm forward drop", "nftables table ip6 pyswarm"),
    ("host", "nft 'add table ip pyswarm { flags dormant; }'", "nftables table ip pyswarm"),
    ("host", "nft flush set bridge pyswarm_fence own", "nftables table bridge pyswarm_fence"),
    ("host", "nft flush map ip pyswarm_own anywhere", "nftables table ip pyswarm_own"),
    ("host", "nft flush map netdev pyswarm_mesh peers_ip", "nftables table netdev pyswarm_mesh"),
    ("host", "nft flush chain inet pyswarm_firewall forward", "nftables table inet pyswarm_firewall"),
    ("host", "nft flush set inet pyswarm_bridges masqueraded_ip", "nftables table inet pyswarm_bridges"),
    ("host", "nft flush set inet pyswarm_guard peers4", "nftables table inet pyswarm_guard"),
    ("host", "nft insert rule inet pyswarm_guard prerouting drop", "nftables table inet pyswarm_guard"),
    ("overlay", *_sysctl("ipv4.ip_forward=0")),
    ("overlay", *_sysctl("ipv4.conf.all.route_localnet=0")),
    ("overlay", *_sysctl("ipv4.conf.to0a000002.forwarding=0")),
    ("overlay", *_sysctl("ipv4.conf.pswplain.accept_local=0")),
    ("overlay", *_sysctl("ipv6.conf.all.disable_ipv6=1")),
    ("overlay", *_sysctl("ipv6.conf.to0a000002.disable_ipv6=1")),
    ("overlay", *_sysctl("netfilter.nf_conntrack_tcp_be_liberal=0")),
    ("overlay", "ip link set lo down", "lo up"),
    ("overlay", "ip address flush dev lo", "lo address 127.0.0.1/8"),
    ("overlay", "ip route flush table local", "local route 127.0.0.0/8"),
    ("overlay", "ip route flush table main", "route 10.0.0.3/32"),
    ("overlay", "ip rule flush", "routing rule 32766"),
    ("overlay", "ip link del pswvoid", "link pswvoid"),
    ("overlay", "ip link del pswplain", "link pswplain"),
    ("overlay", "ip link set pswplain master pswvoid", "link pswplain"),
    ("overlay", "bridge fdb del 02:50:00:00:00:02 dev pswplain", "pswplain FDB entry 02:50:00:00:00:02"),
    ("overlay", "ip link set to0a000002 down", "link to0a000002"),
    ("overlay", "ip link del to0a000002", "veth to0a000002"),
    ("overlay", "nft flush map ip pyswarm_overlay vips", "nftables table pyswarm_overlay"),
    ("overlay", "nft delete table ip pyswarm_names", "nftables table ip pyswarm_names"),
    ("task", "ip link set lo down", "lo up"),
    ("task", "ip link set eth0 down", "eth0 up"),
    ("task", "ip link set eth0 mtu 576", "eth0 mtu 1450"),
    ("task", "ip neigh del 10.0.0.1 dev eth0", "eth0 neighbour 10.0.0.1"),
    ("task", "ip route del 127.0.0.11 table local", "eth0 route 127.0.0.11/32"),
    ("task", "ip address flush dev eth1", "eth1 address 172.30.0.2/16"),
    ("task", "ip link set eth1 address 02:00:00:00:09:09", "eth1 MAC address"),
    ("task", "ip route del default", "eth1 route 0.0.0.0/0"),
    ("task", "ip -6 route del default", "eth1 route ::/0"),
    ("standalone", "ip link set eth0 down", "eth0 up"),
    ("standalone", "ip route del default", "eth0 route 0.0.0.0/0"),
]


@pytest.mark.parametrize(("place", "command", "logged"), DAMAGE, ids=[f"{row[0]}: {row[1]}" for row in DAMAGE])
def test_damage_is_repaired_and_logged_and_traffic_flows_again(
    topology: Topology, caplog: pytest.LogCaptureFixture, place: str, command: str, logged: str
) -> None:
    topology.run(place, command)
    with topology.node.running():
        assert wait_until(lambda: re.search(f"restored=.*({logged})", caplog.text)), caplog.text
        assert wait_until(lambda: not topology.failing_connections()), topology.failing_connections()
        assert wait_until(lambda: not topology.node.networks.conditions()), topology.node.networks.conditions()


def test_an_intact_node_logs_no_repair_and_reads_no_container(
    topology: Topology, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, reads = topology.node, []
    links, find_repairs = RtnetlinkSocket.links, container_ends.find_repairs
    monkeypatch.setattr(RtnetlinkSocket, "links", lambda sock: reads.append("links") or links(sock))
    monkeypatch.setattr(container_ends, "find_repairs", lambda *a, **k: reads.append("end") or find_repairs(*a, **k))

    def check_reads_nothing() -> bool:
        reads.clear()
        node.call(node.networks.host.resync())
        return not reads

    with node.running():
        for number in range(3):
            node.join(NetworkRequest(f"short{number}", publishes=True))
            node.call(node.networks.publish(f"short{number}", [("tcp", 9000, 80)]))
            node.call(node.networks.host.resync())
        for number in range(3):
            node.call(node.networks.leave(f"short{number}"))
    assert wait_until(check_reads_nothing)
    assert "restored" not in caplog.text


@contextmanager
def _process_in(namespace: Path, *, has_net_admin: bool) -> Iterator[None]:
    drop = [] if has_net_admin else ["setpriv", "--bounding-set=-net_admin"]
    command = ["nsenter", f"--net={namespace}", *drop, "sh", "-c", "echo started; read line"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"started\n"
        yield


@pytest.mark.parametrize("has_net_admin", [True, False])
def test_only_a_container_with_net_admin_keeps_its_own_routes(topology: Topology, has_net_admin: bool) -> None:
    node = topology.node
    box = node.join(NetworkRequest("vpn"))
    with _process_in(box.path, has_net_admin=has_net_admin):
        box.ip("route", "del", "default")
        node.call(node.networks.host.resync())
    box.ip("link", "set", "lo", "mtu", "60000")  # the verdict outlasts the process, as when a VPN sidecar crashes
    node.call(node.networks.host.resync())
    assert ("default" in box.ip("route")) != has_net_admin
    node.call(node.networks.leave("vpn"))


def test_a_replaced_default_route_is_left_alone(topology: Topology) -> None:
    node = topology.node
    box = node.join(NetworkRequest("routed"))
    box.ip("route", "replace", "default", "via", "172.30.0.99")
    node.call(node.networks.host.resync())
    assert "default via 172.30.0.99" in box.ip("route")
    node.call(node.networks.leave("routed"))


def test_the_namespace_of_a_running_container_is_mounted_again(topology: Topology) -> None:
    path = topology.places["task"].path
    inode = path.stat().st_ino
    with _process_in(path, has_net_admin=False):
        namespaces.remove(path)
        topology.node.call(topology.node.networks.host.resync())
    assert path.stat().st_ino == inode


@pytest.mark.long
def test_a_failed_repair_is_a_node_condition_and_blocks_no_other_repair(topology: Topology) -> None:
    networks = topology.node.networks
    topology.run("host", "ip link del pyswarm0; ip link add pyswarm0 type veth; nft delete table ip pyswarm")
    with topology.node.running():
        assert wait_until(networks.conditions)
        (condition,) = networks.conditions()
        assert condition.type == NETWORK_UNAVAILABLE
        assert "link pyswarm0 is not a bridge" in condition.message
        assert "ip link delete pyswarm0" in condition.remedy
        assert "table ip pyswarm\n" in topology.node.host.nft("list tables")
        topology.run("host", "ip link delete pyswarm0")
        assert wait_until(lambda: not networks.conditions() and not topology.failing_connections())
