"""A port is open on the families of addresses that its administrator named, and on no others."""

import asyncio
import socket
from contextlib import suppress
from pathlib import Path

import pytest
from lib.pki.certificates import CertificateMaker
from lib.pki.grpc_servers import Greeter, serving
from lib.util.ports import free_port

from pyswarm.common.node.node_record import NodeRecord
from pyswarm.proto.model.states import Role
from pyswarm.worker.peer_listener import PeerListener


def is_open(address: str, port: int) -> bool:
    try:
        socket.create_connection((address, port), timeout=5).close()
    except ConnectionRefusedError:
        return False
    return True


@pytest.mark.parametrize(
    ("listen", "families"),
    [
        pytest.param("0.0.0.0", [True, False], id="a firewall for IPv4 is enough"),
        pytest.param("[::]", [True, True], id="IPv6 as well where it is asked for"),
    ],
)
async def test_an_ipv4_wildcard_listener_is_closed_on_ipv6(listen: str, families: list[bool], tmp_path: Path):
    certificates, port = CertificateMaker().issue(tmp_path, "m1"), free_port()
    async with serving(certificates, Greeter(), address=f"{listen}:{port}"):
        assert [is_open(address, port) for address in ("127.0.0.1", "::1")] == families


async def test_the_port_for_images_is_closed_on_ipv6_as_those_of_managers_are(tmp_path: Path):
    certificates, port = CertificateMaker().issue(tmp_path, "w1"), free_port()
    listener = PeerListener(certificates, NodeRecord(node_id="w1", cluster_id="c1", role=Role.WORKER), port=port)
    await listener.acquire("images")
    try:
        assert [is_open(address, port) for address in ("127.0.0.1", "::1")] == [True, False]
    finally:
        await listener.release("images")


async def test_earlier_ipv6_connections_do_not_open_the_listener_on_ipv6(tmp_path: Path):
    certificates, port = CertificateMaker().issue(tmp_path, "m1"), free_port()
    async with serving(certificates, Greeter(), address=f"[::]:{port}"):
        client = socket.create_connection(("::1", port), timeout=5)
        # One that still waits to be accepted would be reset. They are taken in their order, so this one is next.
        reader, writer = await asyncio.open_connection("::1", port)
        writer.write(b"no TLS at all")
        with suppress(ConnectionResetError):
            await reader.read()
        writer.close()
    # Who closes first keeps the port in TIME_WAIT: the server did.
    assert client.recv(1000) == b""
    client.close()
    async with serving(certificates, Greeter(), address=f"0.0.0.0:{port}"):
        assert [is_open(address, port) for address in ("127.0.0.1", "::1")] == [True, False]
