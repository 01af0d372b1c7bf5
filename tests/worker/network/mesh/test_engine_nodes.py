"""The mesh forwards to a node that uses Docker Engine, on a real kernel.

The third machine stands for that node: it gets no views, and its program listens on port 80 of the machine itself.
Its second address stands for any other host. The first machine has Docker's or ufw's FORWARD policy.
"""

import asyncio
import socket
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from lib.network.mesh_machines import (
    CLIENT,
    Machines,
    Node,
    Program,
    ask,
    connect,
    echoes,
    ip_batch,
    reaches,
    socket_in,
)
from lib.util.timeouts import eventually

from pyswarm.proto.model.network_views import LocalNodeInfo, MeshViewUpdate, Share
from pyswarm.worker.network.firewall.firewall import FirewallSettings
from pyswarm.worker.network.host.plan import MESH
from pyswarm.worker.network.mesh import engine_prober
from pyswarm.worker.network.mesh.rules import ENGINE_TABLE
from pyswarm.worker.network.model.updates import NetworkUpdate
from pyswarm.worker.network.model.views import apply_updates

pytestmark = [pytest.mark.kernel, pytest.mark.long]

ENGINE, MOVED = "10.9.0.3", "10.9.0.33"


def on_engine(tasks: int = 1, address: str = ENGINE, port: int = 80) -> Share:
    return Share("tcp", port, 3, tasks, engine_address=address if tasks else "")


def change(node: Node, *shares: Share) -> None:
    node.apply_update(NetworkUpdate(mesh=(MeshViewUpdate(False, shares),)))


def make_entries(nodes: list[Node], *shares: Share) -> None:
    mesh = MeshViewUpdate(True, shares, tuple(node.peer for node in nodes))
    for node in nodes:
        node.apply_update(NetworkUpdate(place=LocalNodeInfo(node.number, 4789, is_entry=True), mesh=(mesh,)))


def has_table(node: Node) -> bool:
    return f"table {ENGINE_TABLE}\n" in node.machine.nft("list", "tables")


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    made = Machines(tmp_path_factory.mktemp("engine"), (1500, 1500, 1500))
    first, _, third = made.nodes
    program = Program("engine", third.path)
    try:
        ip_batch(third.path, f"address add {MOVED}/24 dev uplink")
        first.machine.iptables("-P", "FORWARD", "DROP")
        first.run_task("caller")
        yield made
    finally:
        program.end()
        made.end()


@pytest.fixture
def first(machines: Machines) -> Node:
    """The only native node, to which the Engine node's port 80 is published."""
    make_entries(machines.nodes[:1], on_engine())
    return machines.nodes[0]


def test_clients_containers_and_the_node_itself_reach_the_port_as_the_node(machines: Machines, first: Node):
    container = first.programs["caller"].namespace
    for caller, address in (
        (machines.client, first.address),
        (container, first.address),
        (container, "172.30.0.1"),
        (first.path, first.address),
        (first.path, "127.0.0.1"),
    ):
        connection, name, seen = connect(caller, address, 80)
        with connection:
            assert (name, seen, echoes(connection, 60_000)) == ("engine", first.address, True), (caller, address)
    assert MESH not in first.machine.ip("link"), "a node without peers opens no tunnel"
    assert first.machine.run(Path("/proc/sys/net/ipv4/conf/uplink/route_localnet").read_text) == "0\n"


def test_a_node_that_is_a_router_masquerades_only_connections_to_its_own_published_ports(
    machines: Machines, first: Node
):
    first.restart(firewall=FirewallSettings(ip_forward_no_drop=True))
    first.machine.iptables("-P", "FORWARD", "ACCEPT")
    routes = [f"{address}/32 via {first.address}" for address in (ENGINE, MOVED)]
    ip_batch(machines.client, *(f"route add {route}" for route in routes))
    try:
        seen = [ask(machines.client, address, 80)[1] for address in (ENGINE, MOVED, first.address)]
        assert seen == [CLIENT, CLIENT, first.address]
    finally:
        ip_batch(machines.client, *(f"route del {route}" for route in routes))
        first.machine.iptables("-P", "FORWARD", "DROP")


@pytest.mark.parametrize("address", ["127.0.0.2", "10.9.0.1", "not an address"])
def test_a_share_with_an_unusable_address_is_ignored(first: Node, address: str):
    change(first, on_engine(address=address))
    assert "of_1" not in first.machine.nft("list", "ruleset")
    assert not first.network.problems()


def test_a_host_process_on_loopback_keeps_its_port_and_its_clients_address(first: Node):
    with socket_in(first.path, "127.0.0.1") as listener:
        listener.bind(("127.0.0.1", 81))
        listener.listen()
        change(first, on_engine(port=81))
        first.resync()
        with socket_in(first.path, "127.0.0.1") as client:
            client.connect(("127.0.0.1", 81))
            accepted, (seen, _) = listener.accept()
            accepted.close()
    assert seen == "127.0.0.1"


def test_tasks_on_all_kinds_of_nodes_get_equal_parts(machines: Machines):
    first, second, _ = machines.nodes
    for node in (first, second):
        node.run_task(f"native{node.number}", [("tcp", 80, 80)])
    try:
        make_entries([first, second], Share("tcp", 80, 1, 1), Share("tcp", 80, 2, 1), on_engine(2))
        for caller, address in ((machines.client, second.address), (first.path, "127.0.0.1")):
            counts = Counter(ask(caller, address, 80)[0] for _ in range(240))
            assert 75 < counts["engine"] < 165, counts
            assert min(counts["native1"], counts["native2"]) > 25, counts
    finally:
        for node in (first, second):
            node.end_task(f"native{node.number}")


def test_connections_outlast_their_share_and_a_restart_and_then_nothing_is_left(machines: Machines, first: Node):
    kept = [connect(*caller, 80)[0] for caller in ((machines.client, first.address), (first.path, "127.0.0.1"))]
    change(first, on_engine(0))
    first.resync()
    first.restart()
    assert not reaches(machines.client, first.address, 80)
    for connection in kept:
        with connection:
            assert echoes(connection)
            connection.shutdown(socket.SHUT_WR)
            assert not connection.recv(1)
    first.resync()
    assert not has_table(first)
    assert "connmark" not in first.machine.iptables("-S")


def test_the_rules_follow_a_new_address_and_return_after_a_flush(machines: Machines, first: Node):
    change(first, on_engine(address=MOVED))
    first.machine.nft("delete", "table", *ENGINE_TABLE)
    first.resync()
    assert f": {MOVED}" in first.machine.nft("list", "map", "ip", "pyswarm_mesh", "holders")
    assert ask(machines.client, first.address, 80) == ("engine", first.address)


def test_no_request_fails_while_the_only_other_node_gains_and_loses_its_task(machines: Machines, first: Node):
    is_over = threading.Event()

    def call() -> set[str]:
        names = set()
        while not is_over.is_set():
            names.add(ask(machines.client, first.address, 80)[0])
        return names

    first.run_task("native", [("tcp", 80, 80)])
    with ThreadPoolExecutor() as threads:
        calls = threads.submit(call)
        try:
            for tasks in (0, 1) * 4:
                change(first, Share("tcp", 80, 1, 1), on_engine(tasks))
                first.resync()
        finally:
            is_over.set()
    first.end_task("native")
    assert calls.result() == {"native", "engine"}


def test_a_probe_is_no_connection_for_the_program(machines: Machines, first: Node):
    with socket_in(machines.nodes[2].path, ENGINE) as listener:
        listener.bind((ENGINE, 82))
        listener.listen()
        listener.setblocking(False)
        first.do(engine_prober.handshake(ENGINE, 82, timeout_seconds=5))
        with pytest.raises(BlockingIOError):
            listener.accept()
    with pytest.raises(ConnectionRefusedError):
        first.do(engine_prober.handshake(ENGINE, 82, timeout_seconds=5))


def test_an_unreachable_node_is_reported_and_skipped_until_it_answers_again(
    machines: Machines, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(engine_prober, "ATTEMPT_SECONDS", 0.05)
    monkeypatch.setattr(engine_prober, "ROUND_SECONDS", 0.01)
    _, second, third = machines.nodes
    second.run_task("native", [("tcp", 80, 80)])
    make_entries([second])

    def is_forwarded() -> bool:
        return ENGINE in second.machine.nft("list", "map", "ip", "pyswarm_mesh", "holders")

    async def scenario() -> None:
        network = second.network
        await network.set_reached(frozenset())
        second.views, changes = apply_updates(
            second.views, [NetworkUpdate(mesh=(MeshViewUpdate(False, (on_engine(),)),))]
        )
        await network.follow(second.views, changes)
        assert not is_forwarded(), "a port that is served here goes only to nodes that have answered"
        running = asyncio.create_task(network.run())
        try:
            await eventually(is_forwarded)
            third.machine.iptables("-A", "INPUT", "-p", "tcp", "-j", "DROP")
            await eventually(lambda: not is_forwarded())
            (problem,) = network.problems()
            assert problem.what.endswith(f"{ENGINE}, which uses Docker Engine: port 80/tcp: no answer")
            third.machine.iptables("-F", "INPUT")
            await eventually(is_forwarded)
            assert not network.problems()
        finally:
            running.cancel()
            await asyncio.wait({running})

    try:
        second.do(scenario())
    finally:
        second.end_task("native")
