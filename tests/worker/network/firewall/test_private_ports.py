"""A private port admits private addresses and the nodes, at every node and over both versions of IP."""

import socket
from collections.abc import Iterator

import pytest
from lib.network.mesh_machines import NO_REPLY_SECONDS, Machines, Node, echoes, ip_batch, socket_in

from pyswarm.proto.model.network_views import MeshViewUpdate, Peer, Share
from pyswarm.worker.network.model.updates import NetworkUpdate

pytestmark = [pytest.mark.kernel, pytest.mark.long]

PUBLIC, PUBLIC6 = "203.0.113.9", "2001:db8::9"
PRIVATE = ("192.168.7.9", "172.16.0.9", "100.64.0.9", "fd77::9")
STRANGERS = (PUBLIC, PUBLIC6, "172.32.0.9", "100.128.0.9", "240.0.0.9")
"""The last one is what a task sees of an IPv6 client."""

PORT = 15432


@pytest.fixture(scope="module")
def all_machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    """The client has every address above. The task is on the second node."""
    machines = Machines(tmp_path_factory.mktemp("private"), (1500, 1500))
    try:
        addresses = (f"address add {address} dev lo{' nodad' * (':' in address)}" for address in PRIVATE + STRANGERS)
        ip_batch(machines.client, *addresses)
        for node in machines.nodes:
            ip_batch(node.path, "route add default via 10.9.0.100", "route add default via fd09::100")
            node.restart(publishes_ipv6=True)
        machines.nodes[1].run_task("db")
        yield machines
    finally:
        machines.end()


@pytest.fixture
def machines(all_machines: Machines) -> Machines:
    publish(all_machines, "@private")
    return all_machines


def publish(machines: Machines, restriction: str) -> None:
    protocols = [protocol + restriction for protocol in ("tcp", "udp")]
    machines.nodes[1].publish("db", [(protocol, PORT, 80) for protocol in protocols])
    machines.send_full_state(*(Share(protocol, PORT, 2, 1, accepts_ipv6=True) for protocol in protocols))


def client_socket(machines: Machines, source: str, kind: int = socket.SOCK_STREAM) -> socket.socket:
    client = socket_in(machines.client, source, kind)
    client.bind((source, 0))
    return client


def is_admitted(machines: Machines, source: str, node: Node, kind: int = socket.SOCK_STREAM) -> bool:
    with client_socket(machines, source, kind) as client:
        if source in STRANGERS:
            client.settimeout(5 * NO_REPLY_SECONDS)  # the kernel limits the rate of its refusals
        try:
            client.connect((node.address6 if ":" in source else node.address, PORT))
            client.send(b"?")
            return client.recv(200).startswith(b"db ")
        except OSError:
            return False


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_only_private_addresses_are_admitted(machines: Machines, kind: int) -> None:
    for node in machines.nodes:
        assert [source for source in PRIVATE + STRANGERS if is_admitted(machines, source, node, kind)] == [*PRIVATE]


def test_closing_a_port_ends_the_strangers_connections_and_no_others(machines: Machines) -> None:
    publish(machines, "")
    entry = machines.nodes[0]
    assert is_admitted(machines, PUBLIC6, entry)
    with client_socket(machines, PUBLIC) as stranger, client_socket(machines, PRIVATE[0]) as colleague:
        for client in (stranger, colleague):
            client.connect((entry.address, PORT))
            client.recv(200)

        publish(machines, "@private")
        assert echoes(colleague)
        stranger.settimeout(NO_REPLY_SECONDS)
        with pytest.raises(TimeoutError):
            echoes(stranger)


def test_a_node_with_a_public_address_is_admitted_while_it_is_a_peer(machines: Machines) -> None:
    machines.send_update(peers=[Peer(3, "n3", PUBLIC, 1500)])
    assert all(is_admitted(machines, PUBLIC, node) for node in machines.nodes)
    machines.send_update(gone_peers=[3])
    assert not any(is_admitted(machines, PUBLIC, node) for node in machines.nodes)


def test_the_tasks_node_refuses_what_an_outdated_entry_node_forwards(machines: Machines) -> None:
    entry = machines.nodes[0]
    shares = (Share("tcp@private", PORT, 2, 0), Share("tcp", PORT, 2, 1))
    entry.apply_update(NetworkUpdate(mesh=(MeshViewUpdate(shares=shares),)))
    assert (is_admitted(machines, PRIVATE[0], entry), is_admitted(machines, PUBLIC, entry)) == (True, False)


def test_the_entry_node_refuses_what_an_outdated_task_would_admit(machines: Machines) -> None:
    entry, server = machines.nodes
    server.publish("db", [("tcp", PORT, 80)])
    server.apply_update(NetworkUpdate(mesh=(MeshViewUpdate(shares=(Share("tcp@private", PORT, 2, 0),)),)))
    assert (is_admitted(machines, PUBLIC, server), is_admitted(machines, PUBLIC, entry)) == (True, False)


def test_a_port_stays_private_after_a_flush_of_all_rules(machines: Machines) -> None:
    for node in machines.nodes:
        node.machine.nft("flush", "ruleset")
        node.resync()
    for node in machines.nodes:
        assert (is_admitted(machines, PRIVATE[0], node), is_admitted(machines, PUBLIC, node)) == (True, False)


def test_a_program_of_the_host_keeps_its_clients(machines: Machines) -> None:
    entry = machines.nodes[0]
    with socket_in(entry.path, entry.address, port=PORT) as listener, client_socket(machines, PUBLIC) as stranger:
        listener.listen()
        entry.resync()
        assert stranger.connect_ex((entry.address, PORT)) == 0
    entry.resync()
