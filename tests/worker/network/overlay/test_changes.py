"""How network updates and containers that come and go affect traffic, on a real kernel."""

import asyncio
import select
import socket
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from lib.network.overlay_nodes import NETWORKS, PORT, TIMEOUT_SECONDS, Node, Nodes, endpoint, observed_source, port_of
from msgspec.structs import replace

from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, Internal, InvalidArgument, NotFound, Unavailable
from pyswarm.proto.model.network_views import NetworkService, NetworkSettings, NetworkViewUpdate
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.kernel.conntrack import Conntrack
from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.network.overlay.namespace import OverlayNamespace

pytestmark = [pytest.mark.kernel, pytest.mark.long]

UDP = socket.SOCK_DGRAM
VIP = "10.0.15.1"
CLIENT, NEAR, FAR = endpoint("10.0.0.2", 1), endpoint("10.0.0.3", 1, "web"), endpoint("10.0.0.4", 2, "web")


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with closing(Nodes(tmp_path)) as made:
        yield made


def has_port(node: Node) -> bool:
    return f":{PORT:04X} " in node.machine.run(Path("/proc/thread-self/net/udp").read_text)


def test_nothing_is_set_up_without_a_network_and_no_port_is_open_without_a_peer(nodes: Nodes) -> None:
    node = nodes[1]
    nodes.run(node.overlay.converge(node.views))
    nodes.run(node.overlay.detach("unknown"))
    assert (nodes.run(node.overlay.attached_networks()), node.router.path.exists()) == ({}, False)
    nodes.begin(CLIENT)
    assert not has_port(node)
    nodes.send_update(NetworkViewUpdate("front", endpoints=(FAR,)))
    assert has_port(node)
    nodes.send_update(NetworkViewUpdate("front", gone_endpoints=(FAR.address,)))
    assert not has_port(node)
    nodes.send_update(removed=("front",))
    assert "10.0.0.1" not in node.router.ip("address")
    nodes.run(node.overlay.detach(CLIENT.container_id))
    nodes.run(node.overlay.repair())
    assert "veth" not in node.router.ip("-d", "link")


@pytest.mark.parametrize("count", [3, 70])
def test_every_backend_gets_its_share_and_the_host_sees_no_slot_mark(nodes: Nodes, count: int) -> None:
    """All are on the second node's one link here, where the test reads whom each packet is for."""
    client, _ = nodes.begin(CLIENT, endpoint("10.0.0.4", 2), vips={"web": VIP})
    addresses = [f"10.0.1.{n}" for n in range(1, count + 1)]
    nodes.send_update(
        NetworkViewUpdate("front", endpoints=tuple(endpoint(each, 2, "web") for each in addresses)), only=[1]
    )
    tap = namespaces.within(nodes[2].router.path, lambda: socket.socket(socket.AF_PACKET, UDP))
    nodes[1].machine.ip("rule", "add", "fwmark", "1/1", "blackhole")
    dealt: Counter[str] = Counter()
    with tap:
        tap.bind(("pswplain", 0x0800))
        tap.settimeout(TIMEOUT_SECONDS)
        nodes[2].router.nft(
            "add table ip mute; add chain ip mute in { type filter hook prerouting priority -400; };"
            "add rule ip mute in drop"
        )
        sending, share = client.open(VIP, UDP), 3000 // count
        for port in range(1, share * count + 1):
            sending.sendto(b"", (VIP, port))
            dealt[socket.inet_ntoa(tap.recv(64)[16:20])] += 1
    assert set(dealt) == set(addresses)
    assert all(abs(each - share) < 6.5 * share**0.5 for each in dealt.values())


def test_open_connections_go_on_when_a_backend_stops_serving_and_new_ones_go_elsewhere(nodes: Nodes) -> None:
    client, near, far = nodes.begin(CLIENT, replace(NEAR, is_serving=False), FAR, vips={"web": VIP})
    listening = far.listen(FAR.address)
    calling = client.call(VIP, port_of(listening))
    nodes.send_update(NetworkViewUpdate("front", endpoints=(NEAR, replace(FAR, is_serving=False))))
    with listening.accept()[0] as accepted:
        accepted.sendall(b"still there")
        assert calling.recv(16) == b"still there"
    for _ in range(8):
        observed_source(client, near, NEAR.address, at=VIP)


@pytest.mark.parametrize(("vip", "anywhere"), [(VIP, "0.0.0.0"), ("fd00:a::f01", "::")])
def test_udp_clients_of_a_task_that_is_gone_are_moved_to_another(nodes: Nodes, vip: str, anywhere: str) -> None:
    client, near, far = nodes.begin(CLIENT, replace(NEAR, is_serving=False), FAR, vips={"web": VIP})
    first, second = far.listen(anywhere, 5000, UDP), near.listen(anywhere, 5000, UDP)
    sending = client.open(vip, UDP)
    sending.sendto(b"one", (vip, 5000))
    assert first.recv(16) == b"one"
    client.call(vip, port := port_of(far.listen(anywhere)))
    nodes.send_update(NetworkViewUpdate("front", endpoints=(NEAR,), gone_endpoints=(FAR.address,)))

    async def send_until_received() -> None:
        async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as group:
            keeping = group.create_task(nodes[1].overlay.run())
            while not (await asyncio.to_thread(select.select, [second], [], [], 0.01))[0]:
                sending.sendto(b"two", (vip, 5000))
            keeping.cancel()

    nodes.run(send_until_received())
    assert second.recv(16) == b"two"
    with closing(nodes.restart(1).router.run(Conntrack)) as conntrack:
        assert conntrack.entries(port, protocol="tcp", family=sending.family) == [], "it was lost, so TCP too"


def test_the_node_that_has_lost_a_container_refuses_for_it_before_the_others_know(nodes: Nodes) -> None:
    client, _ = nodes.begin(CLIENT, FAR)
    nodes.run(nodes[2].overlay.detach(FAR.container_id))
    with pytest.raises(ConnectionRefusedError):
        client.call(FAR.address, 80)
    with pytest.raises(OSError, match="No route to host"):
        client.ask(FAR.address)


def test_a_successor_deletes_flows_to_endpoints_that_went_while_no_worker_ran(nodes: Nodes) -> None:
    client, near, far = nodes.begin(CLIENT, replace(NEAR, is_serving=False), FAR, vips={"web": VIP})
    first, second = far.listen("0.0.0.0", 5000, UDP), near.listen("0.0.0.0", 5000, UDP)
    sending = client.call(VIP, 5000, UDP)
    sending.send(b"one")
    assert first.recv(16) == b"one"
    nodes.send_update(NetworkViewUpdate("front", endpoints=(NEAR,), gone_endpoints=(FAR.address,)))
    nodes.run(nodes.restart(1).overlay.converge(nodes[1].views))
    sending.send(b"two")
    assert second.recv(16) == b"two"


def test_connections_to_a_lost_node_are_reset_by_their_next_packet(nodes: Nodes) -> None:
    client, _, far = nodes.begin(CLIENT, replace(NEAR, is_serving=False), FAR, vips={"web": VIP})
    listening = far.listen("::")
    calls = [client.call(to, port_of(listening)) for to in (VIP, FAR.address, "fd00:a::f01", "fd00:a::4")]
    nodes[2].machine.ip("link", "set", "uplink", "down")
    nodes.send_update(NetworkViewUpdate("front", gone_endpoints=(FAR.address,), gone_peers=(2,)), only=[1])
    for calling in calls:
        calling.send(b"hello?")
        with pytest.raises(ConnectionResetError):
            calling.recv(16)


@pytest.mark.parametrize("lost_node", [1, 2], ids=["the client's node", "the server's node"])
def test_a_program_that_only_waits_for_a_lost_task_gets_a_reset(nodes: Nodes, lost_node: int) -> None:
    caller = replace(CLIENT, service_id="worker", is_serving=True)
    client, far = nodes.begin(caller, FAR, vips={"web": VIP})
    listening = far.listen("::")
    calls = [client.call(to, port_of(listening)) for to in (VIP, FAR.address, "fd00:a::f01", "fd00:a::4")]

    with ExitStack() as stack:
        accepted = [stack.enter_context(listening.accept()[0]) for _ in calls]
        lost, waiting, survivor = (caller, accepted, 2) if lost_node == 1 else (FAR, calls, 1)
        nodes[lost_node].machine.ip("link", "set", "uplink", "down")
        update = NetworkViewUpdate("front", gone_endpoints=(lost.address,), gone_peers=(lost_node,))
        nodes.send_update(update, only=[survivor])

        async def until_readable() -> None:
            async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as group:
                running = group.create_task(nodes[survivor].overlay.run())
                for connection in waiting:
                    await asyncio.to_thread(select.select, [connection], [], [], TIMEOUT_SECONDS)
                running.cancel()

        nodes.run(until_readable())
        for connection in waiting:
            with pytest.raises(ConnectionResetError):
                connection.recv(16)


def test_a_node_that_returns_with_another_address_and_uplink_is_reached_again(nodes: Nodes) -> None:
    client, far = nodes.begin(CLIENT, FAR)
    moved = nodes[2]
    moved.machine.ip("address", "del", "10.9.0.2/24", "dev", "uplink")
    moved.machine.ip("address", "add", "10.9.0.22/24", "dev", "uplink")
    moved.data_path = replace(moved.data_path, address="10.9.0.22", mtu=1400)
    nodes.run(nodes.restart(2).overlay.converge(moved.views))
    nodes.send_update(NetworkViewUpdate("front", peers=(moved.peer,)))
    assert observed_source(client, far, FAR.address) == CLIENT.address
    assert "mtu 1350" in nodes[1].router.ip("route", "show", FAR.address)


def test_two_nodes_that_have_swapped_their_addresses_are_not_mixed_up(tmp_path: Path) -> None:
    with closing(Nodes(tmp_path, (1500,) * 3)) as nodes:
        client, second, third = nodes.begin(CLIENT, FAR, endpoint("10.0.0.5", 3))
        for number, other in ((2, 3), (3, 2)):
            moved = nodes[number]
            moved.machine.ip("address", "del", f"10.9.0.{number}/24", "dev", "uplink")
            moved.machine.ip("address", "add", f"10.9.0.{other}/24", "dev", "uplink")
            moved.data_path = replace(moved.data_path, address=f"10.9.0.{other}")
            nodes.run(nodes.restart(number).overlay.converge(moved.views))
        for number in (2, 3):
            nodes.send_update(NetworkViewUpdate("front", peers=(nodes[number].peer,)))
        assert (
            observed_source(client, second, FAR.address) == observed_source(client, third, "10.0.0.5") == CLIENT.address
        )
        assert observed_source(second, third, "10.0.0.5") == FAR.address


def test_a_reassigned_address_leads_to_its_new_owner(nodes: Nodes) -> None:
    client, _ = nodes.begin(CLIENT, NEAR)
    here = nodes.attach(NEAR, nodes.box("here"))
    assert observed_source(client, here, NEAR.address) == CLIENT.address
    assert set(nodes.run(nodes[1].overlay.attached_networks())) == {CLIENT.container_id, "here"}
    nodes.send_update(NetworkViewUpdate("front", endpoints=(moved := replace(NEAR, node_number=2),)))
    assert observed_source(client, nodes.attach(moved, nodes.box("there")), NEAR.address) == CLIENT.address


def test_a_network_may_take_the_subnet_of_one_that_goes_with_the_same_message(nodes: Nodes) -> None:
    nodes.begin(CLIENT, FAR, vips={"web": VIP})
    wider = NetworkSettings("wider", "10.0.0.0/16", "10.0.0.1")
    peers, web = (nodes[1].peer, nodes[2].peer), NetworkService("web", virtual_address=VIP)
    nodes.send_update(NetworkViewUpdate("wider", wider, (CLIENT, FAR), (web,), peers), removed=("front",))
    client, far = nodes.box("client"), nodes.box("far")
    for box, endpoint_record in ((client, CLIENT), (far, FAR)):
        overlay = nodes[endpoint_record.node_number].overlay
        nodes.run(
            overlay.attach(box.path.name, box.path, network_id="wider", address=endpoint_record.address, link="eth0")
        )
    assert observed_source(client, far, FAR.address, at=VIP) == CLIENT.address


def test_a_container_that_leaves_one_network_keeps_the_other_and_its_route_to_dns(nodes: Nodes) -> None:
    both, db = nodes.begin(CLIENT, endpoint("10.0.16.2", 1))
    nodes.attach(endpoint("10.0.16.3", 1), both, link="eth1")
    nodes.run(nodes[1].overlay.detach(CLIENT.container_id, network_id="front"))
    assert nodes.run(nodes[1].overlay.attached_networks())[CLIENT.container_id] == {"back"}
    assert observed_source(both, db, "10.0.16.2") == "10.0.16.3"
    assert "dev eth1 src 10.0.16.3" in both.ip("route", "get", EMBEDDED_DNS_ADDRESS)


def test_an_impossible_link_is_refused_with_its_cause_and_leaves_nothing(nodes: Nodes, tmp_path: Path) -> None:
    client, _ = nodes.begin(CLIENT, endpoint("10.0.16.2", 2))
    before = nodes[1].router.run(socket.if_nameindex)
    for path, network, address, refusal, words in (
        (client.path, "other", "10.0.16.3", NotFound, "not received network other"),
        (client.path, "back", "10.0.0.3", InvalidArgument, "invalid container address .* for network back"),
        (client.path, "back", "10.0.16.1", InvalidArgument, "invalid container address"),
        (client.path, "back", "ten", InvalidArgument, "invalid container address"),
        (client.path, "back", "10.0.16.3", AlreadyExists, "already has an interface eth0"),
        (tmp_path / "none", "back", "10.0.16.3", NotFound, "no network namespace"),
    ):
        with pytest.raises(refusal, match=words):
            nodes.run(
                nodes[1].overlay.attach(CLIENT.container_id, path, network_id=network, address=address, link="eth0")
            )
    assert nodes[1].router.run(socket.if_nameindex) == before


def test_no_container_is_attached_before_networks_are_isolated(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: PacketFilter, script: str) -> str:
        raise Internal(f"nft refused {script}")

    monkeypatch.setattr(PacketFilter, "run", refuse)
    with pytest.raises(Internal):
        nodes.begin(CLIENT)
    with pytest.raises(Unavailable, match="network isolation rules"):
        nodes.attach(CLIENT)


def test_a_tunnel_that_cannot_be_created_does_not_affect_local_containers(nodes: Nodes) -> None:
    with nodes[1].machine.listen("0.0.0.0", PORT, UDP):
        with pytest.raises(FailedPrecondition, match="data path port"):
            nodes.begin(CLIENT, NEAR, replace(FAR, service_id=""), vips={"web": VIP})
        assert observed_source(nodes.attach(CLIENT), nodes.attach(NEAR), NEAR.address, at=VIP) == CLIENT.address
    nodes.run(nodes[1].overlay.converge(nodes[1].views))
    assert has_port(nodes[1])


def test_a_kernel_without_ipv6_carries_the_networks_that_have_none(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(OverlayNamespace, "has_ipv6", property(lambda _: False, lambda *_: None), raising=False)
    client, server = nodes.begin(endpoint("10.0.16.2", 1), endpoint("10.0.16.3", 2))
    nodes.send_update(NetworkViewUpdate("front", NETWORKS["front"], (CLIENT, FAR), peers=(nodes[2].peer,)))
    assert observed_source(client, server, "10.0.16.3") == "10.0.16.2"
    assert "fd00" not in nodes[1].router.ip("-6", "route", "show", "table", "all")
    with pytest.raises(FailedPrecondition, match="network front uses IPv6"):
        nodes.attach(CLIENT)
