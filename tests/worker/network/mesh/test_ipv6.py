"""Published ports on IPv6 for tasks that have only IPv4, and the addresses that the proxy sees, on a real kernel.

There are two machines, whose data path is IPv4. Port 8080 has one task, on the second.
"""

import socket
from collections.abc import Iterator
from ipaddress import ip_address
from pathlib import Path

import pytest
from lib.network.machine import await_local_address
from lib.network.mesh_machines import (
    CLIENT,
    CLIENT6,
    Machines,
    ask,
    connect,
    echoes,
    ip_batch,
    reaches,
    set_sysctl,
    socket_in,
)

from pyswarm.proto.model.network_views import LocalNodeInfo, Share
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.host import nat64
from pyswarm.worker.network.host.ipam import CLIENTS
from pyswarm.worker.network.model.views import NetworkUpdate
from pyswarm.worker.network.node.host_network import AttachOptions

pytestmark = [pytest.mark.kernel, pytest.mark.long]

TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
ISOLATED = AttachOptions(blocks_icc=True)


def both(port: int) -> list[tuple[str, int, int]]:
    return [("tcp", port, 80), ("udp", port, 80)]


def shares(port: int, node: int) -> list[Share]:
    return [Share(protocol, port, node, 1, accepts_ipv6=True) for protocol in ("tcp", "udp")]


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    machines = Machines(tmp_path_factory.mktemp("ipv6"), (1500, 1500))
    try:
        machines.nodes[1].run_task("web", both(8080), ISOLATED)  # as by the release before an upgrade
        for node in machines.nodes:
            node.restart(publishes_ipv6=True)
        yield machines
    finally:
        machines.end()


@pytest.fixture
def mesh(machines: Machines) -> Iterator[Machines]:
    machines.send_full_state(*shares(8080, 2))
    yield machines
    for node in machines.nodes:
        for name in node.programs.keys() - {"web"}:
            node.end_task(name)


@pytest.mark.parametrize("kind", [TCP, UDP])
def test_a_task_without_ipv6_sees_each_ipv6_client_at_one_reserved_address(mesh: Machines, kind: int):
    ((name, source),) = {ask(mesh.client, node.address6, 8080, kind) for node in mesh.nodes * 3}
    assert name == "web"
    assert ip_address(source) in CLIENTS
    _, other_source = ask(mesh.nodes[0].path, mesh.nodes[1].address6, 8080, kind)
    assert other_source != source
    assert {ask(mesh.client, node.address, 8080, kind)[1] for node in mesh.nodes} == {CLIENT}


def test_streams_and_fragmented_datagrams_are_translated(mesh: Machines):
    mesh.nodes[0].run_task("other", both(8001))  # its bridge passes the packet filter
    mesh.send_update(*shares(8001, 1))
    for address, port in [(node.address6, port) for node in mesh.nodes for port in (8080, 8001)]:
        with connect(mesh.client, address, port)[0] as connection:
            assert echoes(connection, 60_000)
        for size in (1200, 1300, 5000):
            with socket_in(mesh.client, address, UDP) as client:
                client.setsockopt(socket.IPPROTO_IPV6, 24, 1280)  # IPV6_MTU: the fragments fit into the tunnel
                datagram = bytes(index % 251 for index in range(size))
                client.sendto(datagram, (address, port))
                assert client.recv(10_000).endswith(datagram)


@pytest.mark.parametrize("options", [ISOLATED, AttachOptions(has_ipv6=True, is_proxy=True)], ids=["nat64", "proxy"])
def test_large_messages_pass_a_path_with_the_smallest_mtu(mesh: Machines, options: AttachOptions, tmp_path: Path):
    """The client's own link has an MTU of 1,500, so only the router's ICMP errors reveal the limit."""
    client = tmp_path / "remote"
    namespaces.create_and_run(client, lambda: None)
    try:
        route_through_switch(mesh, client, mtu=1280)
        mesh.nodes[1].run_task("other", both(8001), options)
        mesh.send_update(*shares(8001, 2))
        for node in mesh.nodes:
            with connect(client, node.address6, 8001)[0] as connection:
                assert all(echoes(connection, 50_000) for _ in range(40))
            with socket_in(client, node.address6, UDP) as sender:
                sender.settimeout(0.2)
                assert any(is_echoed(sender, bytes(4000), (node.address6, 8001)) for _ in range(5))
    finally:
        ip_batch(mesh.client, "link del remote")
        namespaces.remove(client)


def route_through_switch(mesh: Machines, client: Path, *, mtu: int) -> None:
    set_sysctl(mesh.client, "ipv6/conf/all/forwarding", 1)
    set_sysctl(mesh.client, "ipv6/conf/default/accept_dad", 0)
    ip_batch(
        mesh.client,
        f"link add remote up type veth peer name uplink netns {client}",
        "address add fd0f::1/64 dev remote nodad",
        f"route add fd0f::2 dev remote mtu lock {mtu}",
        *(f"route replace {node.address6} dev switch mtu lock {mtu}" for node in mesh.nodes),
    )
    ip_batch(client, "link set uplink up", "address add fd0f::2/64 dev uplink nodad", "route add ::/0 via fd0f::1")
    for node in mesh.nodes:
        ip_batch(node.path, f"route replace fd0f::/64 via {CLIENT6}")
    await_local_address(client, "fd0f::2")


def is_echoed(client: socket.socket, datagram: bytes, address: tuple[str, int]) -> bool:
    client.sendto(datagram, address)
    try:
        return client.recv(10_000).endswith(datagram)
    except TimeoutError:  # path MTU discovery costs a datagram
        return False


def test_connections_survive_restarts_and_a_task_that_stops_serving(mesh: Machines):
    connections = [connect(mesh.client, node.address6, 8080)[0] for node in mesh.nodes]
    for node in mesh.nodes:
        node.restart(publishes_ipv6=True)
    mesh.nodes[1].publish("web", ())
    for connection in connections:
        with connection:
            assert echoes(connection)
    mesh.nodes[1].publish("web", both(8080))


def test_an_address_that_appears_later_is_served(mesh: Machines):
    first = mesh.nodes[0]
    ip_batch(first.path, "address add fd09::77/64 dev uplink nodad")
    await_local_address(first.path, "fd09::77")
    name, _ = ask(mesh.client, "fd09::77", 8080)
    ip_batch(first.path, "address del fd09::77/64 dev uplink")
    assert name == "web"


def test_host_mode_and_loopback_ports_keep_their_scope(mesh: Machines):
    first, second = mesh.nodes
    second.run_task("local", [("tcp", 8002, 80), ("tcp@127.0.0.1", 8003, 80)])
    assert [reaches(mesh.client, node.address6, 8002) for node in (first, second)] == [False, True]
    assert [reaches(second.path, address, 8003) for address in ("127.0.0.1", second.address6)] == [True, False]


def test_ipv6_needs_the_setting_on_the_entry_node_and_on_the_tasks_node(mesh: Machines):
    first, second = mesh.nodes
    mesh.send_update(Share("tcp", 8080, 2, 1))
    with pytest.raises(ConnectionRefusedError):
        ask(mesh.client, first.address6, 8080)
    mesh.send_update(*shares(8080, 2))
    for node in (first, second):
        node.restart(publishes_ipv6=False)
        with pytest.raises(ConnectionRefusedError):
            ask(mesh.client, node.address6, 8080)
        assert ask(mesh.client, node.address, 8080)[0] == "web"
        node.restart(publishes_ipv6=True)


def test_a_node_that_is_not_an_entry_serves_only_its_own_tasks(mesh: Machines):
    for node in mesh.nodes:
        node.apply_update(NetworkUpdate(place=LocalNodeInfo(node.number, 4789)))
    assert [reaches(mesh.client, node.address6, 8080) for node in mesh.nodes] == [False, True]


def test_a_machine_with_ipv6_disabled_does_not_offer_it(tmp_path: Path):
    namespace = tmp_path / "machine"
    is_available = nat64.is_available.__wrapped__
    try:
        assert namespaces.create_and_run(namespace, is_available)
        set_sysctl(namespace, "ipv6/conf/all/disable_ipv6", 1)
        assert not namespaces.within(namespace, is_available)
    finally:
        namespaces.remove(namespace)


@pytest.mark.parametrize("damage", ["link del pswweb", "link del pyswarm0"])
def test_translation_is_restored_with_a_deleted_link(mesh: Machines, damage: str):
    second = mesh.nodes[1]
    ip_batch(second.path, damage)
    second.resync()
    assert ask(mesh.client, second.address6, 8080)[0] == "web"


@pytest.mark.parametrize("holder", [0, 1])
def test_the_proxy_sees_the_same_client_address_wherever_it_runs(mesh: Machines, holder: int):
    mesh.nodes[holder].run_task("proxy", both(443), AttachOptions(blocks_icc=True, has_ipv6=True, is_proxy=True))
    mesh.send_update(*shares(443, holder + 1))
    for node in mesh.nodes:
        container = node.run_task("client").namespace
        assert ask(mesh.client, node.address6, 443)[1] == CLIENT6
        assert ask(node.path, "127.0.0.1", 443)[1] == node.address
        for entry in mesh.nodes:
            assert ask(node.path, entry.address6, 443)[1] == node.address6
            for address in (entry.address, "172.30.0.1"):
                assert {ask(caller, address, 443)[1] for caller in (node.path, container)} == {node.address}


def test_a_node_prefers_its_own_proxy_while_that_has_its_ports_open(mesh: Machines):
    first, second, *_ = mesh.nodes
    options = AttachOptions(blocks_icc=True, has_ipv6=True, is_proxy=True)

    def answering_proxies() -> set[str]:
        return {ask(mesh.client, address, 443)[0] for address in (first.address, first.address6) * 10}

    second.run_task("remote", both(443), options)
    mesh.send_update(*shares(443, 2))
    with connect(mesh.client, first.address, 443)[0] as earlier_connection:
        first.run_task("old", both(443), options)
        assert answering_proxies() == {"old"}
        assert echoes(earlier_connection)

    first.run_task("new", both(443), options)
    first.publish("old", ())
    assert answering_proxies() == {"new"}
    first.restart(publishes_ipv6=True)
    assert answering_proxies() == {"new"}
    first.publish("new", ())
    assert answering_proxies() == {"remote"}


def test_a_running_proxy_gets_ipv6_without_losing_connections(mesh: Machines):
    first = mesh.nodes[0]
    first.run_task("proxy", both(443), ISOLATED)
    with connect(mesh.client, first.address, 443)[0] as connection:
        first.network.update_proxy_options("proxy")
        first.restart(publishes_ipv6=True)
        first.resync()
        assert echoes(connection)
    assert ask(mesh.client, first.address6, 443) == ("proxy", CLIENT6)
