"""Ports on a loopback address, on a real kernel: two machines, of which the second has the task, and a client."""

import socket
from collections.abc import Iterator

import pytest
from lib.network.mesh_machines import (
    NO_REPLY_SECONDS,
    Machines,
    ask,
    ip_batch,
    query_udp,
    reaches,
    set_sysctl,
    socket_in,
)

from pyswarm.proto.errors import AlreadyExists, InvalidArgument
from pyswarm.proto.model.network_views import Share
from pyswarm.worker.network.host.path_addresses import mask_of_node, path_address
from pyswarm.worker.network.host.plan import FROM_OTHER_LOOPBACK, IPV4
from pyswarm.worker.network.host.ports import check_ports
from pyswarm.worker.network.node.host_network import AttachOptions

pytestmark = [pytest.mark.kernel, pytest.mark.long]

TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
ON_NETWORK = AttachOptions(link="eth1", blocks_icc=True, has_ipv6=True)
LOOPBACK = "127.0.0.1"


def ports(number: int, address: str = LOOPBACK) -> list[tuple[str, int, int]]:
    return [(f"{protocol}@{address}" if address else protocol, number, 80) for protocol in ("tcp", "udp")]


def shares(number: int, address: str = LOOPBACK, *, tasks: int = 1) -> list[Share]:
    return [Share(protocol, number, 2, tasks, has_ipv6=True) for protocol, _, _ in ports(number, address)]


def answers(namespace, address: str, port: int) -> bool:
    with socket_in(namespace, address, UDP) as client:
        client.settimeout(NO_REPLY_SECONDS)
        client.connect((address, port))
        try:
            query_udp(client)
        except (TimeoutError, ConnectionRefusedError):
            return reaches(namespace, address, port)
    return True


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    machines = Machines(tmp_path_factory.mktemp("loopback"), (1500, 1500))
    try:
        for node in machines.nodes:
            node.run_task(f"idle{node.number}", (), ON_NETWORK)
        yield machines
    finally:
        machines.end()


@pytest.fixture
def mesh(machines: Machines) -> Iterator[Machines]:
    machines.nodes[1].run_task("db", ports(8001), ON_NETWORK)
    machines.send_full_state(*shares(8001))
    yield machines
    for name in machines.nodes[1].programs.keys() - {"idle2"}:
        machines.nodes[1].end_task(name)


def assert_private(mesh: Machines, port: int, task: str = "db") -> None:
    for node in mesh.nodes:
        for kind in (TCP, UDP):
            assert ask(node.path, LOOPBACK, port, kind) == (task, "172.30.0.1")
        container = node.programs[f"idle{node.number}"].namespace
        for caller, address in (
            (mesh.client, node.address),
            (mesh.client, node.address6),
            (node.path, node.address),
            (node.path, "127.0.0.2"),
            (container, "172.30.0.1"),
        ):
            assert not answers(caller, address, port), (caller, address)


def test_only_the_nodes_own_processes_reach_the_port_also_after_a_restart(mesh: Machines) -> None:
    assert_private(mesh, 8001)
    for node in mesh.nodes:
        node.restart()
    assert_private(mesh, 8001)


def test_a_neighbour_that_routes_loopback_addresses_to_a_node_gets_no_answer(mesh: Machines) -> None:
    """The public port shows that the neighbour's packets arrive, and that the test could see a leak."""
    mesh.nodes[1].run_task("public", ports(8002, ""), ON_NETWORK)
    set_sysctl(mesh.client, "ipv4/conf/switch/route_localnet", 1)
    ip_batch(mesh.client, "address del 127.0.0.1/8 dev lo")
    try:
        for node in mesh.nodes:
            ip_batch(mesh.client, f"route replace {LOOPBACK} via {node.address} dev switch")
            assert not answers(mesh.client, LOOPBACK, 8001)
        assert answers(mesh.client, mesh.nodes[1].address, 8002)
    finally:
        ip_batch(mesh.client, f"route del {LOOPBACK}", "address add 127.0.0.1/8 dev lo")


def test_an_entry_node_that_still_believes_the_port_to_be_public_gets_no_answer(mesh: Machines) -> None:
    mesh.send_update(*shares(8001, ""))
    assert_private(mesh, 8001)


def test_the_port_follows_its_tasks_and_its_address(mesh: Machines, caplog: pytest.LogCaptureFixture) -> None:
    first, second = mesh.nodes
    with socket_in(first.path, LOOPBACK, UDP) as flow:
        flow.connect((LOOPBACK, 8001))
        assert query_udp(flow)[0] == "db"
        second.run_task("next", ports(8001), ON_NETWORK)
        second.end_task("db")
        assert query_udp(flow)[0] == "next"
    second.run_task("moved", ports(8001, "127.0.0.9"), ON_NETWORK)
    second.end_task("next")
    mesh.send_update(*shares(8001, tasks=0), *shares(8001, "127.0.0.9"))
    for node in mesh.nodes:
        node.resync()
        assert ask(node.path, "127.0.0.9", 8001)[0] == "moved"
        assert not answers(node.path, LOOPBACK, 8001)
    assert [record.message for record in caplog.records if record.levelname == "WARNING"] == []


def test_a_daemons_loopback_port_stays_its_own(mesh: Machines) -> None:
    first, second = mesh.nodes
    with socket_in(first.path, LOOPBACK, UDP, port=8003) as daemon:
        with pytest.raises(AlreadyExists, match="8003/udp is in use"):
            first.do(first.network.check(ports(8003)))
        second.run_task("other", ports(8003), ON_NETWORK)
        mesh.send_update(*shares(8003))
        with socket_in(first.path, LOOPBACK, UDP) as client:
            client.sendto(b"query", (LOOPBACK, 8003))
        assert daemon.recv(10) == b"query"


@pytest.mark.parametrize("protocol", ["tcp@10.0.0.1", "tcp@", "tcp@127.0.0.1 }", "@127.0.0.1", "tcp@::1"])
def test_no_other_address_reaches_the_rules(protocol: str) -> None:
    with pytest.raises(InvalidArgument):
        check_ports([(protocol, 80, 80)])


def test_the_rules_match_the_source_that_the_mesh_sets() -> None:
    assert f"ip saddr & {mask_of_node(IPV4)} == {path_address(IPV4, entry=0, node=0)}" == FROM_OTHER_LOOPBACK
