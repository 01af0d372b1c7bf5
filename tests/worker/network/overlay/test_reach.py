"""Who reaches whom on overlay networks that do not change, on a real kernel. The second node's uplink is smaller."""

import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import pytest
from lib.network.names_node import until
from lib.network.overlay_nodes import PORT, Box, Nodes, endpoint, observed_source, port_of

from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS
from pyswarm.worker.kernel import netlink, netlink_socket
from pyswarm.worker.kernel.conntrack import Conntrack
from pyswarm.worker.kernel.netlink import attributes
from pyswarm.worker.kernel.rtnetlink import RtnetlinkSocket

pytestmark = pytest.mark.kernel

UDP = socket.SOCK_DGRAM
IP_MTU, IPV6_MTU = 14, 24


class Topology(NamedTuple):
    nodes: Nodes
    client: Box
    near: Box
    far: Box
    db: Box
    """On the other network alone."""
    both: Box


@pytest.fixture(scope="module")
def topology(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Topology]:
    with closing(Nodes(tmp_path_factory.mktemp("reach"), (1500, 1400))) as nodes:
        boxes = nodes.begin(
            endpoint("10.0.0.2", 1),
            endpoint("10.0.0.3", 1, "near"),
            endpoint("10.0.0.4", 2, "far"),
            endpoint("10.0.16.2", 1, "db"),
            endpoint("10.0.0.5", 1, "starting", is_serving=False),
            vips={"near": "10.0.15.1", "far": "10.0.15.2", "starting": "10.0.15.3", "db": "10.0.31.1"},
        )
        nodes.attach(endpoint("10.0.16.5", 1), boxes[-1], link="eth1")
        yield Topology(nodes, *boxes)


def test_containers_reach_each_other_on_one_node_and_on_two(topology: Topology) -> None:
    for server, last in ((topology.near, 3), (topology.far, 4)):
        assert observed_source(topology.client, server, f"10.0.0.{last}") == "10.0.0.2"
        assert observed_source(topology.client, server, f"fd00:a::{last}") == "fd00:a::2"


def test_a_containers_link_looks_as_with_docker(topology: Topology) -> None:
    assert "inet 10.0.0.2/20" in (shown := topology.client.ip("address", "show", "eth0"))
    assert "mtu 1450" in shown


def test_a_container_has_one_permanent_neighbour_and_a_node_one_entry_per_peer(topology: Topology) -> None:
    observed_source(topology.client, topology.far, "10.0.0.4")
    assert topology.client.ip("-4", "neigh").strip() == "10.0.0.1 dev eth0 lladdr 02:42:0a:00:00:01 PERMANENT"
    with topology.nodes[2].router.run(RtnetlinkSocket) as rtnl:
        assert [entry.remote for entry in rtnl.fdb_entries(rtnl.existing_link("pswplain").ifindex)] == ["10.9.0.1"]


def test_no_link_is_a_bridges_port_and_no_neighbour_counts_towards_the_machines_limit(topology: Topology) -> None:
    router = topology.nodes[1].router
    assert "master" not in router.ip("link")
    assert all("PERMANENT" in line for line in router.ip("neigh").splitlines())


@pytest.mark.parametrize(
    ("vip", "address", "own"), [("10.0.15.2", "10.0.0.4", "10.0.0.2"), ("fd00:a::f02", "fd00:a::4", "fd00:a::2")]
)
def test_a_virtual_ip_takes_every_protocol_and_keeps_the_callers_address(
    topology: Topology, vip: str, address: str, own: str
) -> None:
    assert observed_source(topology.client, topology.far, address, at=vip) == own
    topology.client.ping(vip)
    server = topology.far.listen(address, kind=UDP)
    asking = topology.client.call(vip, port_of(server), UDP)
    asking.send(b"question")
    server.sendto(b"answer", server.recvfrom(16)[1])
    assert asking.recv(16) == b"answer"


def test_a_service_can_call_itself(topology: Topology) -> None:
    assert observed_source(topology.near, topology.near, "10.0.0.3", at="10.0.15.1") == "10.0.0.1"
    assert observed_source(topology.near, topology.near, "fd00:a::3", at="fd00:a::f01") == "fd00:a::1"


@pytest.mark.parametrize("address", ["10.0.0.99", "fd00:a::99", "10.0.15.3", "fd00:a::f03"])
def test_an_unassigned_address_and_a_service_without_backends_refuse_at_once(topology: Topology, address: str) -> None:
    with pytest.raises(ConnectionRefusedError):
        topology.client.call(address, 80)
    for _ in range(10):  # more than the kernel answers in a second by default
        with pytest.raises(OSError, match="No route to host"):
            topology.client.ask(address)


def test_networks_are_isolated_also_for_a_container_that_is_on_two(topology: Topology) -> None:
    port = port_of(topology.db.listen("10.0.16.2"))
    topology.both.call("10.0.16.2", port)
    topology.both.call("10.0.31.1", port)
    topology.client.ip("route", "replace", "10.0.16.0/20", "via", "10.0.0.1", "dev", "eth0", "onlink")
    for address, existing in (
        ("10.0.16.2", port),
        ("10.0.31.1", port),
        ("10.0.16.5", port_of(topology.both.listen("0.0.0.0"))),
    ):
        with pytest.raises(ConnectionRefusedError):
            topology.client.call(address, existing)


@pytest.mark.parametrize(
    ("other", "own", "to"),
    [
        ("10.0.0.3", "10.0.0.2", "10.0.0.4"),
        (EMBEDDED_DNS_ADDRESS, "10.0.0.2", "10.0.0.4"),
        ("fd00:a::3", "fd00:a::2", "fd00:a::4"),
    ],
)
def test_a_container_cannot_send_from_anothers_address(topology: Topology, other: str, own: str, to: str) -> None:
    server = topology.far.listen(to, kind=UDP)
    for source in (other, own):
        sending = topology.client.open(to, UDP)
        sending.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)
        sending.bind((source, 0))
        sending.sendto(source.encode(), (to, port_of(server)))
    assert server.recv(64) == own.encode()


def test_queries_reach_the_dns_server_untracked(topology: Topology) -> None:
    router = topology.nodes[1].router
    with router.listen(EMBEDDED_DNS_ADDRESS, 53, UDP) as server, router.listen(EMBEDDED_DNS_ADDRESS, 53):
        topology.both.call(EMBEDDED_DNS_ADDRESS, 53)
        asking = topology.both.call(EMBEDDED_DNS_ADDRESS, 53, UDP)
        asking.send(b"question")
        server.sendto(b"answer", client_socket := server.recvfrom(16)[1])
        assert (asking.recv(16), client_socket[0]) == (b"answer", "10.0.0.5")
    with closing(router.run(Conntrack)) as conntrack:
        found = conntrack.entries(53) + conntrack.entries(53, protocol="tcp")
    assert [each for each in found if each.address == EMBEDDED_DNS_ADDRESS] == []


@pytest.mark.parametrize("address", ["127.0.0.1", "127.0.0.2"])
def test_no_loopback_is_reached_over_a_link_except_at_the_dns_servers_port(topology: Topology, address: str) -> None:
    ports = [port_of(each.listen(address)) for each in (topology.both, topology.nodes[1].router)]
    way = (f"{address}/32", "via", "10.0.0.1", "dev", "eth0", "onlink", "src", "10.0.0.2", "table", "local")
    topology.client.ip("route", "prepend", *way)
    try:
        for port in ports:
            with pytest.raises(ConnectionRefusedError):
                topology.client.call(address, port)
    finally:
        topology.client.ip("route", "delete", *way)


def test_the_overlay_namespace_otherwise_answers_only_pings_to_the_containers_gateway(topology: Topology) -> None:
    topology.client.ping("10.0.0.1")
    topology.client.ping("fd00:a::1")
    topology.client.ping(EMBEDDED_DNS_ADDRESS)
    port = port_of(topology.nodes[1].router.listen("0.0.0.0"))
    for address in ("10.0.0.1", EMBEDDED_DNS_ADDRESS):
        with pytest.raises(ConnectionRefusedError):
            topology.client.call(address, port)
    topology.client.ip("route", "replace", "10.0.16.0/20", "via", "10.0.0.1", "dev", "eth0", "onlink")
    with pytest.raises(ConnectionRefusedError):
        topology.client.ping("10.0.16.1")


@pytest.mark.parametrize("address", ["10.0.0.4", "fd00:a::4"])
def test_large_responses_arrive_when_a_peers_uplink_has_a_smaller_mtu(topology: Topology, address: str) -> None:
    listening = topology.far.listen(address)
    # The far container's own link is small: it is widened, so that only the route to its node knows better.
    topology.nodes[2].router.ip("link", "set", "to0a000004", "mtu", "1450")
    topology.far.ip("link", "set", "eth0", "mtu", "1450")
    sending = topology.client.call(address, port_of(listening))
    sending.sendall(bytes(20_000))
    with listening.accept()[0] as accepted, accepted.makefile("rb") as stream:
        accepted.settimeout(sending.gettimeout())
        assert len(stream.read(20_000)) == 20_000
    option = (socket.IPPROTO_IPV6, IPV6_MTU) if ":" in address else (socket.IPPROTO_IP, IP_MTU)
    assert sending.getsockopt(*option) == 1350


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        pytest.param("tcp_timeout_established", 432_000, id="idle connections live for five days"),
        pytest.param("tcp_timeout_close_wait", 3600, id="half-closed ones for an hour"),
        pytest.param("tcp_be_liberal", 1, id="a packet outside of the window resets none"),
        pytest.param("udp_timeout", 300, id="a UDP server can call back for five minutes"),
        pytest.param("udp_timeout_stream", 300, id="also after a longer exchange"),
    ],
)
def test_connections_through_a_virtual_ip_are_not_cut_short(topology: Topology, setting: str, value: int) -> None:
    assert int(topology.nodes[1].router.run(Path(f"/proc/sys/net/netfilter/nf_conntrack_{setting}").read_text)) == value


def seconds_left(sock: socket.socket, port: int) -> int:
    """Return how long the kernel still remembers the connection to a port (linux/netfilter/nfnetlink_conntrack.h)."""
    get, original, protocol, destination_port, timeout = 0x101, 1, 2, 3, 7
    request = netlink.message(get, netlink.REQUEST | netlink.DUMP, 1, bytes([socket.AF_INET, 0, 0, 0]))
    entries = [attributes(body[4:]) for body in netlink_socket.dump(sock, request, action="list connections")]
    ports = [attributes(attributes(each[original])[protocol]).get(destination_port) for each in entries]
    return int.from_bytes(entries[ports.index(port.to_bytes(2))][timeout])


def test_an_idle_connection_is_remembered_for_days_and_a_half_closed_one_for_most_of_an_hour(
    topology: Topology,
) -> None:
    listening = topology.far.listen("10.0.0.4", 999)  # no other test's, so the connection is known by it
    calling = topology.client.call("10.0.15.2", 999)
    with listening.accept()[0] as accepted, closing(topology.nodes[1].router.run(netlink_socket.new_socket)) as sock:
        accepted.settimeout(calling.gettimeout())
        until(lambda: seconds_left(sock, 999) > 4 * 24 * 3600)
        calling.shutdown(socket.SHUT_WR)
        assert accepted.recv(16) == b""
        until(lambda: 3000 < seconds_left(sock, 999) <= 3600)  # once the end is acknowledged


@pytest.mark.long
def test_tunnels_send_from_the_data_address_whatever_source_the_machines_routes_name(topology: Topology) -> None:
    machine = topology.nodes[1].machine
    machine.ip("address", "add", "10.9.0.77/32", "dev", "uplink")
    machine.ip("route", "add", "10.9.0.2", "dev", "uplink", "src", "10.9.0.77")
    machine.nft(
        "add table ip only; add chain ip only out { type filter hook output priority 0; };"
        f"add rule ip only out udp dport {PORT} ip saddr != 10.9.0.1 drop"
    )
    assert observed_source(topology.client, topology.far, "10.0.0.4", at="10.0.15.2") == "10.0.0.2"


@pytest.mark.long
def test_tunnels_lead_over_ipv6_too(tmp_path: Path) -> None:
    with closing(Nodes(tmp_path, prefix="fd09::")) as nodes:
        client, server = nodes.begin(endpoint("10.0.0.2", 1), endpoint("10.0.0.3", 2))
        assert observed_source(client, server, "10.0.0.3") == "10.0.0.2"
        assert "mtu 1430" in client.ip("link", "show", "eth0")
