"""Packets of an encrypted network take the encrypting device or no way at all. A link of its own stands for it."""

import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from lib.network.overlay_nodes import PORT, Nodes, endpoint, observed_source, port_of
from msgspec.structs import replace

from pyswarm.proto.model.network_views import NetworkViewUpdate
from pyswarm.worker.network.datapath import wireguard
from pyswarm.worker.network.overlay.layout import ENCRYPTION_DEVICE

pytestmark = pytest.mark.kernel

UDP = socket.SOCK_DGRAM
CLIENT, SERVER = endpoint("10.0.32.2", 1), endpoint("10.0.32.3", 2, "db")
PLAIN = endpoint("10.0.0.2", 1), endpoint("10.0.0.3", 2)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with closing(Nodes(tmp_path)) as made:
        yield made


def test_the_rules_know_the_encrypting_device_by_its_name() -> None:
    assert wireguard.DEVICE == ENCRYPTION_DEVICE


@pytest.mark.long
def test_an_encrypted_network_is_routed_only_through_the_encrypting_device(nodes: Nodes) -> None:
    client, server, *_ = nodes.begin(CLIENT, SERVER, *PLAIN, vips={"db": "10.0.47.1"})
    nodes[1].machine.ip("link", "set", "uplink", "down")
    assert observed_source(client, server, SERVER.address, at="10.0.47.1") == CLIENT.address
    assert observed_source(client, server, "fd00:c::3") == "fd00:c::2"
    assert "mtu 1390" in client.ip("link", "show", "eth0")
    assert "mtu 1440" in nodes[1].router.ip("link", "show", ENCRYPTION_DEVICE)


def test_a_peer_without_a_key_gets_no_route_and_the_device_goes_with_the_last_peer(nodes: Nodes) -> None:
    client, server, *_ = nodes.begin(CLIENT, SERVER, *PLAIN)
    port = port_of(server.listen(SERVER.address))
    nodes.send_update(NetworkViewUpdate("secret", peers=(replace(nodes[2].peer, public_key=""),)), only=[1])
    with pytest.raises(ConnectionRefusedError):
        client.call(SERVER.address, port)
    assert ENCRYPTION_DEVICE not in nodes[1].router.ip("link")
    nodes.send_update(NetworkViewUpdate("secret", peers=(nodes[2].peer,)), only=[1])
    client.call(SERVER.address, port)
    assert nodes[1].cable.peers == {2}


def test_packets_of_an_encrypted_network_that_come_in_plain_text_are_dropped(nodes: Nodes) -> None:
    client, server, *_ = nodes.begin(CLIENT, SERVER, *PLAIN)
    hearing = server.listen(SERVER.address, kind=UDP)
    sending = client.call(SERVER.address, port_of(hearing), UDP)
    nodes[1].router.ip("route", "replace", SERVER.address, "via", "240.0.0.2", "dev", "pswplain", "onlink")
    sending.send(b"plain")
    nodes.run(nodes[1].overlay.repair())
    sending.send(b"encrypted")
    assert hearing.recv(16) == b"encrypted"


@pytest.mark.long
def test_plain_text_that_claims_an_encrypted_network_is_neither_accepted_nor_answered(nodes: Nodes) -> None:
    *_, client, server = nodes.begin(CLIENT, SERVER, *PLAIN)
    hearing = server.listen(PLAIN[1].address, kind=UDP)
    nodes[2].router.nft(
        "add table ip heard; add chain ip heard out { type filter hook output priority 0; };"
        f"add rule ip heard out ip daddr {CLIENT.address} counter"
    )
    forging = nodes[1].router.open(CLIENT.address, UDP)
    forging.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)
    forging.bind((CLIENT.address, 0))
    forging.sendto(b"forged", hearing.getsockname())
    client.call(PLAIN[1].address, port_of(hearing), UDP).send(b"honest")
    assert hearing.recv(16) == b"honest"
    assert "packets 0 " in nodes[2].router.nft("list table ip heard")


def test_containers_do_not_reach_the_socket_of_the_encrypted_tunnel(nodes: Nodes) -> None:
    client, _ = nodes.begin(CLIENT, SERVER)
    client.ip("route", "add", "240.0.0.1", "via", "10.0.32.1", "dev", "eth0", "onlink")
    for address in ("10.0.32.1", "240.0.0.1"):
        sending = client.call(address, PORT, UDP)
        sending.send(b"frame")
        with pytest.raises(ConnectionRefusedError):
            sending.recv(16)
