"""The routing mesh on a real kernel: three machines, of which the third has an uplink of 1,400 bytes, and a client.

Throughout, port 8080 has one task on each of the second and third machine, for TCP, UDP and both versions of IP.
"""

import socket
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from lib.network.mesh_machines import (
    CLIENT,
    CLIENT6,
    Machines,
    Node,
    ask,
    connect,
    echoes,
    ip_batch,
    query_udp,
    reaches,
    socket_in,
)
from msgspec.structs import replace

from pyswarm.proto.model.network_views import LocalNodeInfo, Peer, Share
from pyswarm.worker.kernel import dumps
from pyswarm.worker.network.firewall.rules import TABLE as FIREWALL_TABLE
from pyswarm.worker.network.host.path_addresses import NUMBER_MAX
from pyswarm.worker.network.mesh.device import ROUTING_TABLE
from pyswarm.worker.network.model.views import NetworkUpdate
from pyswarm.worker.network.node.host_network import AttachOptions

pytestmark = [pytest.mark.kernel, pytest.mark.long]

TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
ON_NETWORK = AttachOptions(link="eth1", blocks_icc=True, has_ipv6=True)


def both(port: int) -> list[tuple[str, int, int]]:
    return [("tcp", port, 80), ("udp", port, 80)]


def shares(port: int, node: int, tasks: int = 1, *, has_ipv6: bool = False) -> list[Share]:
    return [Share(protocol, port, node, tasks, has_ipv6) for protocol in ("tcp", "udp")]


DEFAULT_SHARES = (*shares(8080, 2, has_ipv6=True), *shares(8080, 3, has_ipv6=True))


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    made = Machines(tmp_path_factory.mktemp("mesh"), (1500, 1500, 1400))
    try:
        for node in made.nodes:
            node.run_task(f"web{node.number}", both(8080) if node.number > 1 else (), ON_NETWORK)
        yield made
    finally:
        made.end()


@pytest.fixture
def mesh(machines: Machines) -> Iterator[Machines]:
    machines.send_full_state(*DEFAULT_SHARES)
    yield machines
    for node in machines.nodes:
        for name in [name for name in node.programs if not name.startswith("web")]:
            node.end_task(name)


def only_on(mesh: Machines, node: Node, port: int) -> None:
    node.run_task("only", both(port), ON_NETWORK)
    mesh.send_update(*shares(port, node.number, has_ipv6=True))


@pytest.mark.parametrize("kind", [TCP, UDP])
def test_tasks_see_the_clients_address_through_any_node(mesh: Machines, kind: int):
    only_on(mesh, mesh.nodes[1], 8001)
    for node in mesh.nodes:
        assert ask(mesh.client, node.address, 8001, kind) == ("only", CLIENT)
        assert ask(mesh.client, node.address6, 8001, kind) == ("only", CLIENT6)


@pytest.mark.parametrize("kind", [TCP, UDP])
@pytest.mark.parametrize("holder", [1, 2])
def test_machines_and_their_containers_reach_a_port_through_any_node(mesh: Machines, holder: int, kind: int):
    """Also the machine that has the task, and the task itself, when they call by way of another."""
    only_on(mesh, mesh.nodes[holder], 8002)
    for node in mesh.nodes:
        assert ask(node.path, "127.0.0.1", 8002, kind)[0] == "only"
        for caller in (node.path, *(program.namespace for program in node.programs.values())):
            for address in ("172.30.0.1", *(a for entry in mesh.nodes for a in (entry.address, entry.address6))):
                assert ask(caller, address, 8002, kind)[0] == "only", (caller, address)
    first = mesh.nodes[0]
    assert ask(first.path, "127.0.0.1", 8002, kind)[1] == first.address
    assert ask(first.programs["web1"].namespace, first.address, 8002, kind)[1] == first.address


def test_a_node_that_calls_its_own_task_through_another_node_keeps_its_address(mesh: Machines):
    first, second, _ = mesh.nodes
    only_on(mesh, first, 8020)
    for caller in (first.path, first.programs["web1"].namespace):
        assert ask(caller, second.address, 8020)[1] == first.address
        assert ask(caller, second.address6, 8020)[1] == first.address6


def test_a_client_is_answered_by_a_node_that_has_no_route_to_it(mesh: Machines):
    ip_batch(mesh.client, "address add 192.0.2.7/32 dev lo")
    ip_batch(mesh.nodes[0].path, f"route add 192.0.2.7 via {CLIENT}")
    with socket_in(mesh.client, CLIENT) as client:
        client.bind(("192.0.2.7", 0))
        client.connect((mesh.nodes[0].address, 8080))
        assert client.recv(100).endswith(b" 192.0.2.7")


def test_one_source_port_through_two_entries_stays_two_connections(mesh: Machines):
    first, second, third = mesh.nodes
    only_on(mesh, third, 8003)
    connections = [connect(mesh.client, node.address, 8003, source_port=20_000) for node in (first, second, third)]
    for connection, _, seen in connections:
        with connection:
            assert (seen, echoes(connection)) == (CLIENT, True)


def test_connections_are_balanced_in_proportion_to_tasks_and_forwarded_only_once(mesh: Machines):
    first, second, third = mesh.nodes
    for node, name in ((first, "a"), (second, "b"), (third, "c"), (third, "d")):
        node.run_task(name, both(8004))
    mesh.send_update(*shares(8004, 2), *shares(8004, 3, 2))  # the first one's is not counted yet
    dealt = Counter(ask(mesh.client, first.address, 8004, UDP)[0] for _ in range(400))
    assert all(55 < dealt[name] < 145 for name in "abcd"), dealt
    first.publish("a", ())
    mesh.send_update(*shares(8004, 1, 5), *shares(8004, 3, 0))  # and now it is, but shut
    assert {ask(mesh.client, first.address, 8004)[0] for _ in range(30)} == {"b"}, "the second counts five on the first"


def test_a_node_that_is_not_an_entry_serves_its_own_tasks_and_forwarded_connections(mesh: Machines):
    first, second, third = mesh.nodes
    second.apply_update(NetworkUpdate(place=LocalNodeInfo(2, 4789)))
    only_on(mesh, third, 8005)
    assert not reaches(mesh.client, second.address, 8005)
    assert {ask(mesh.client, second.address, 8080)[0] for _ in range(20)} == {"web2"}
    assert {ask(mesh.client, first.address, 8080)[0] for _ in range(40)} == {"web2", "web3"}


def test_a_port_without_a_share_answers_on_its_own_node_alone(mesh: Machines):
    """As those of `mode=host`."""
    mesh.nodes[1].run_task("host", both(8006))
    assert [reaches(mesh.client, node.address, 8006) for node in mesh.nodes] == [False, True, False]


def test_localhost_never_hangs(mesh: Machines):
    """Clients try ::1 first, and 127.0.0.1 when that is refused."""
    first, second, _ = mesh.nodes
    second.run_task("old", both(8007))
    mesh.send_update(*shares(8007, 2))
    for node in (first, second):
        for namespace, address, port in (
            (node.path, "::1", 8080),
            (node.path, "::1", 8007),
            (mesh.client, node.address6, 8007),
        ):
            with pytest.raises(ConnectionRefusedError):
                ask(namespace, address, port)


@pytest.mark.parametrize(("entry", "holder"), [(0, 2), (2, 0), (0, 1)])
def test_large_responses_arrive_when_an_uplink_has_a_smaller_mtu(mesh: Machines, entry: int, holder: int):
    only_on(mesh, mesh.nodes[holder], 8008)
    for address in (mesh.nodes[entry].address, mesh.nodes[entry].address6):
        with connect(mesh.client, address, 8008)[0] as connection:
            assert echoes(connection, 60_000)
    if entry == 0:  # the client does not know what the third takes
        with socket_in(mesh.client, CLIENT, UDP) as client:
            client.setsockopt(socket.IPPROTO_IP, 10, 0)  # IP_MTU_DISCOVER: routers may fragment it
            client.sendto(b"x" * 1300, (mesh.nodes[entry].address, 8008))
            assert client.recv(2000).endswith(b"x" * 1300)


def test_no_request_fails_and_no_connection_breaks_while_tasks_change_and_workers_restart(mesh: Machines):
    first, second, _ = mesh.nodes
    is_over = threading.Event()

    def call() -> int:
        count = 0
        while not is_over.is_set():
            for node in mesh.nodes:
                count += bool(ask(mesh.client, node.address, 8080))
        return count

    kept = [connect(mesh.client, node.address, 8080)[0] for node in mesh.nodes for _ in range(4)]
    with ThreadPoolExecutor() as threads:
        calls = threads.submit(call)
        try:
            for node in (first, second):
                for count, name in enumerate("ab", start=node.number):
                    node.run_task(name, both(8080))
                    mesh.send_update(*shares(8080, node.number, count))
            for node in mesh.nodes:
                node.restart()
            mesh.send_update(*shares(8080, 1, 0), *shares(8080, 2, 0))
            for name in "ab":
                second.publish(name, ())
                first.publish(name, ())
        finally:
            is_over.set()
    assert calls.result() > 3
    for connection in kept:
        with connection:
            assert echoes(connection)


def test_a_udp_client_that_keeps_sending_reaches_a_node_that_has_a_task_now(mesh: Machines):
    first, second, third = mesh.nodes
    with socket_in(mesh.client, CLIENT, UDP) as client:
        client.connect((first.address, 8009))
        with pytest.raises(ConnectionRefusedError):
            query_udp(client)
        for node, name in ((second, "a"), (third, "b"), (third, "c"), (first, "d"), (second, "e")):
            before = [(other, task) for other in mesh.nodes for task in other.programs if len(task) == 1]
            node.run_task(name, both(8009))
            mesh.send_update(*(s for other in mesh.nodes for s in shares(8009, other.number, int(other is node))))
            for other, task in before:
                other.end_task(task)
            assert query_udp(client) == (name, CLIENT)


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_connection_to_a_node_that_is_lost_is_reset(mesh: Machines, is_removed: bool):
    first, second, _ = mesh.nodes
    only_on(mesh, second, 8010)
    with connect(mesh.client, first.address, 8010)[0] as connection:
        mesh.send_update(*shares(8010, 2, 0))
        assert echoes(connection), "its task is only leaving"
        mesh.send_update(gone_peers=[2]) if is_removed else mesh.send_update(peers=[replace(second.peer, is_down=True)])
        with pytest.raises(ConnectionResetError):
            echoes(connection)


def test_a_connection_to_a_task_that_is_gone_is_reset(mesh: Machines):
    first, second, _ = mesh.nodes
    only_on(mesh, second, 8011)
    with connect(mesh.client, first.address, 8011)[0] as connection:
        second.run_task("next", both(8011))
        second.do(second.network.detach("only"))
        with pytest.raises(ConnectionResetError):
            echoes(connection)


def test_a_first_packet_that_met_no_task_is_balanced_again_once_the_entry_knows(mesh: Machines):
    """A task that fails is shut on its node before other nodes hear of it."""
    first, _, third = mesh.nodes
    mesh.send_update(*shares(8012, 2))
    third.run_task("other", both(8012))
    with socket_in(mesh.client, CLIENT, port=20_001) as client:
        client.settimeout(0.1)
        with pytest.raises(TimeoutError):
            client.connect((first.address, 8012))
    mesh.send_update(*shares(8012, 2, 0), *shares(8012, 3))
    connection, name, _ = connect(mesh.client, first.address, 8012, source_port=20_001)
    connection.close()
    assert name == "other"


def test_a_port_used_by_a_host_process_is_skipped_until_it_is_free(mesh: Machines):
    first, second, _ = mesh.nodes
    with socket_in(first.path, first.address, port=8013) as process:
        process.listen()
        only_on(mesh, second, 8013)
        with socket_in(mesh.client, CLIENT) as client:
            client.connect((first.address, 8013))
            process.accept()[0].close()
        (problem,) = first.network.problems()
        assert "port 8013/tcp on this node" in problem.what
        assert "ss -tulpn sport = 8013" in problem.remedy
        assert ask(mesh.client, first.address, 8013, UDP)[0] == "only"
    first.resync()
    assert (ask(mesh.client, first.address, 8013)[0], first.network.problems()) == ("only", ())


def _flush_rules(node: Node) -> None:
    node.machine.nft("flush", "ruleset")


def _apply_netplan(node: Node) -> None:
    """It would leave a rule of the kernel's."""
    assert f"lookup {ROUTING_TABLE} proto kernel" in node.machine.ip("-details", "rule")
    ip_batch(node.path, "rule del priority 90", f"route flush table {ROUTING_TABLE}")


@pytest.mark.parametrize(
    "break_it",
    [
        pytest.param(_flush_rules, id="firewall reload"),
        pytest.param(lambda node: node.machine.nft("flush chain netdev pyswarm_mesh egress"), id="flushed chain"),
        pytest.param(_apply_netplan, id="netplan apply"),
        pytest.param(lambda node: ip_batch(node.path, "rule del priority 90"), id="rule", marks=pytest.mark.long),
        pytest.param(lambda node: ip_batch(node.path, "link del pswmesh"), id="device"),
        pytest.param(
            lambda node: ip_batch(node.path, "link set pswmesh down", "link set pswmesh up"),
            id="down",
            marks=pytest.mark.long,
        ),
    ],
)
def test_what_others_remove_of_the_mesh_is_restored_at_the_next_resync(
    mesh: Machines, break_it: Callable[[Node], None]
):
    first, second, _ = mesh.nodes
    only_on(mesh, second, 8014)
    for node in (first, second):
        break_it(node)
        node.resync()
    assert [ask(mesh.client, address, 8014)[0] for address in (first.address, first.address6)] == ["only"] * 2


def test_the_routes_without_a_link_have_the_protocol_that_networkd_spares(mesh: Machines):
    routes = mesh.nodes[0].machine.ip("-details", "route", "show", "table", "all", "type", "throw").splitlines()
    assert routes
    assert [route for route in routes if "proto kernel" not in route] == []


def test_mesh_traffic_passes_a_firewall_that_drops_forwarded_packets(mesh: Machines):
    first = mesh.nodes[0]
    table = "table {0} filter {{ chain FORWARD {{ type filter hook forward priority 0; policy {1}; }}; }}; "
    try:
        first.machine.nft("".join(table.format(family, "drop") for family in ("ip", "ip6")))
        assert [ask(mesh.client, address, 8080)[1] for address in (first.address, first.address6)] == [CLIENT, CLIENT6]
    finally:
        first.machine.nft("".join(table.format(family, "accept") for family in ("ip", "ip6")))


def test_other_programs_packet_marks_are_preserved_and_the_mesh_bit_is_configurable(mesh: Machines):
    first, second, _ = mesh.nodes
    only_on(mesh, second, 8015)
    second.restart(mark_bit=20)
    second.machine.nft("""table inet other {
        chain before { type filter hook prerouting priority -150; meta mark set 0xff0010ff; ct mark set 0xabcd; }
        chain after { type filter hook forward priority 200; meta mark != 0xff1010ff drop; ct mark != 0xabcd drop; }
    }""")
    try:
        assert ask(mesh.client, first.address, 8015)[0] == "only"
        assert [line.split()[4] for line in second.machine.ip("rule").splitlines() if "fwmark" in line] == [
            "0x100000/0x100000"
        ]
    finally:
        second.machine.nft("delete table inet other")
        second.restart()


def test_the_mesh_works_with_the_highest_node_numbers(mesh: Machines):
    """Numbers in eight bits would mix up nodes."""
    first, second, _ = mesh.nodes
    second.run_task("only", both(8016))
    numbers = {first: NUMBER_MAX, second: NUMBER_MAX - 256}
    mesh.send_update(
        *shares(8016, numbers[second]), peers=[replace(node.peer, number=n) for node, n in numbers.items()]
    )
    for node, number in numbers.items():
        node.apply_update(NetworkUpdate(place=LocalNodeInfo(number, 4789, is_entry=True)))
    assert ask(mesh.client, first.address, 8016) == ("only", CLIENT)


def test_the_mesh_follows_a_nodes_address_change(mesh: Machines):
    first, second, _ = mesh.nodes
    only_on(mesh, second, 8017)
    mesh.send_update(peers=[Peer(2, "n2", "fd09::2")])
    assert "cannot forward connections to n2" in first.network.problems()[0].what
    assert not reaches(mesh.client, first.address, 8017)
    mesh.send_update(peers=[second.peer])
    assert (ask(mesh.client, first.address, 8017)[0], first.network.problems()) == ("only", ())


def test_the_mesh_has_no_kernel_state_without_a_peer_or_after_leaving(mesh: Machines):
    def traces(node: Node) -> list[str]:
        outputs = [
            # The firewall names the mesh's device whether it exists or not.
            *(node.machine.nft(f"list table {t}") for t in node.machine.run(dumps.tables) - {FIREWALL_TABLE}),
            node.machine.ip("link"),
            node.machine.ip("route", "show", "table", "all"),
        ]
        outputs += [node.machine.ip(version, "rule") for version in ("-4", "-6")]
        lines = [line for text in outputs for line in text.splitlines()]
        bridge_rules = ('"pswmesh" goto deal', '"pswmesh" accept', "loopback_from_peers")
        lines = [line for line in lines if not any(rule in line for rule in bridge_rules)]
        return [line for line in lines if "mesh" in line or str(ROUTING_TABLE) in line]

    first, second, _ = mesh.nodes
    assert traces(first)
    second.apply_update(NetworkUpdate(is_mesh_gone=True))
    assert not traces(second)
    assert ask(mesh.client, second.address, 8080) == ("web2", CLIENT)
    first.end_task("web1")
    first.do(first.network.remove_everything())
    assert not traces(first)
    assert "psw" not in first.machine.ip("link")
    assert "pyswarm" not in first.machine.nft("list", "ruleset")
    first.restart()
    first.run_task("web1", (), ON_NETWORK)


def test_the_mesh_outlasts_its_last_share_only_for_connections_that_are_open(tmp_path):
    made = Machines(tmp_path, (1500, 1500))
    first, second = made.nodes
    try:
        made.send_full_state()
        assert "pswmesh" not in first.machine.ip("link")
        second.run_task("only", both(8080))
        made.send_update(*shares(8080, 2))
        assert first.machine.run(lambda: Path("/proc/sys/net/ipv6/conf/all/forwarding").read_text()) == "0\n"
        with connect(made.client, first.address, 8080)[0] as connection:
            made.send_update(*shares(8080, 2, 0))
            second.publish("only", ())
            for node in made.nodes:
                node.resync()
            assert echoes(connection)
            second.programs["only"].end()
            assert connection.recv(1) == b""
        first.resync()
        assert "pswmesh" not in first.machine.ip("link")
    finally:
        made.end()


@pytest.mark.parametrize("entry", [0, 1], ids=["remote slots", "also a local slot"])
def test_drawing_a_slot_keeps_the_mark_of_a_vpn_and_leaves_no_priority(mesh: Machines, entry: int):
    node = mesh.nodes[entry]
    node.machine.nft("""table ip vpn {
      chain early { type filter hook output priority raw; udp dport 8080 meta mark set 0x51; }
      chain late {
        type filter hook postrouting priority 200
        meta l4proto udp ct original proto-dst 8080 ct state new meta mark & 0xff != 0x51 drop
        meta l4proto udp ct original proto-dst 8080 ct state new meta priority != none drop
      }
    }""")
    try:
        assert {ask(node.path, node.address, 8080, UDP)[0] for _ in range(40)} == {"web2", "web3"}
    finally:
        node.machine.nft("delete table ip vpn")
