"""Published ports are served at ::1, and over IPv6 for containers without IPv6. On a real kernel."""

import asyncio
import socket
from collections.abc import Coroutine
from contextlib import suppress
from pathlib import Path

import pytest
import uvloop
from lib.network.firewall_probes import is_closed, is_open
from lib.network.machine import await_local_address
from lib.network.mesh_machines import ip_batch, socket_in
from lib.network.routed_node import NODE, NODE6, RoutedNode, container_id, published

from pyswarm.proto.errors import AlreadyExists
from pyswarm.worker.network.standalone import port_proxy

pytestmark = [pytest.mark.kernel, pytest.mark.long]


@pytest.fixture(autouse=True)
def _in_the_workers_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    """uvloop lacks some of asyncio's socket methods."""

    def run(main: Coroutine[object, object, None]) -> None:
        # Not `uvloop.run`, which calls `asyncio.run` since Python 3.12.
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(main)

    monkeypatch.setattr(asyncio, "run", run)


async def is_served(client: Path, address: str, inside: Path) -> bool:
    """The relay runs in this event loop, so the probes cannot."""
    return await asyncio.to_thread(_echoes, client, address, inside)


def _echoes(client: Path, address: str, inside: Path) -> bool:
    with socket_in(inside, "0.0.0.0", port=80) as listener, socket_in(client, address) as near:
        listener.listen()
        if near.connect_ex((address, 8080)):
            return False
        near.sendall(b"request")
        near.shutdown(socket.SHUT_WR)
        with listener.accept()[0] as far, far.makefile("rb") as request:
            far.sendall(request.read() * 1000)
        with near.makefile("rb") as response:
            assert response.read() == b"request" * 1000
    with (
        socket_in(inside, "0.0.0.0", socket.SOCK_DGRAM, port=80) as far,
        socket_in(client, address, socket.SOCK_DGRAM) as near,
    ):
        near.connect((address, 8080))
        near.send(b"request")
        far.sendto(*far.recvfrom(99))
        return near.recv(99) == b"request"


@pytest.mark.parametrize("network", ["bridge", "user"])
def test_a_port_without_an_address_is_served_at_the_ipv6_loopback_while_it_is_published(node: RoutedNode, network: str):
    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user")
            await node.start("unpublished", network)
            assert not node.command("ss", "-Hltun")
            web = await node.start("web", network, ports=published(8080))
            assert await is_served(node.host, "::1", web)
            assert is_closed(node.lan, NODE6, 8080, web, 80), "the host's firewall may cover only IPv4"
        async with node.worker() as own:
            assert await is_served(node.host, "::1", web)
            await own.leave(container_id("web"))
            assert not node.command("ss", "-Hltun")
            assert await is_served(node.host, "::1", await node.restart("web"))

    node.run(scenario)


def test_a_port_at_an_ipv6_address_is_served_there_for_a_container_without_ipv6(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker() as own:
            for address, at_loopback, from_outside in (("::", True, True), ("::1", True, False), (NODE6, False, True)):
                web = await node.start("web", ports=published(8080, address))
                assert await is_served(node.host, "::1", web) == at_loopback
                assert await is_served(node.lan, NODE6, web) == from_outside
                assert is_closed(node.lan, NODE, 8080, web, 80)
                with pytest.raises(AlreadyExists, match="already allocated"):
                    await node.start("late", ports=published(8080, "::"))
                await own.leave(container_id("web"))

    node.run(scenario)


def test_a_container_with_ipv6_is_reached_directly_and_through_the_relay_only_at_the_loopback(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user", ipv6=True)
            web = await node.start("web", "user", ports=published(8080))
            assert is_open(node.lan, NODE6, 8080, web, 80), "the event loop is blocked, so the kernel has done this"
            assert await is_served(node.host, "::1", web)
            await node.start("ipv4_only", ports=published(8081, "0.0.0.0"))
            assert "8081" not in node.command("ss", "-Hltun")

    node.run(scenario)


def test_a_relayed_port_at_one_address_is_closed_through_other_interfaces(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker():
            web = await node.start("web", ports=published(8080, NODE6))
            assert await is_served(node.lan, NODE6, web)
            with socket_in(node.private, NODE6) as client:
                client.settimeout(0.2)
                assert client.connect_ex((NODE6, 8080)) != 0

    node.run(scenario)


def test_udp_replies_come_from_the_address_that_the_client_used(node: RoutedNode):
    async def scenario() -> None:
        ip_batch(node.host, "address add fd09::99/64 dev lan nodad")
        await_local_address(node.host, "fd09::99")
        async with node.worker():
            web = await node.start("web", ports=published(8080, "::"))
            for address in (NODE6, "fd09::99"):
                assert await is_served(node.lan, address, web)

    node.run(scenario)


def test_a_flood_of_one_port_leaves_room_for_the_others(node: RoutedNode, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(port_proxy, "CONNECTIONS_MAX", 16)

    def flood(inside: Path) -> None:
        with socket_in(inside, "0.0.0.0", socket.SOCK_DGRAM, port=80) as server:
            server.settimeout(0.2)
            with suppress(TimeoutError):
                for port in range(2000, 2016):
                    with socket_in(node.lan, "::", socket.SOCK_DGRAM, port=port) as client:
                        client.sendto(b"?", (NODE6, 8081))
                    server.recv(1)

    async def scenario() -> None:
        async with node.worker():
            web = await node.start("web", ports=published(8080))
            await asyncio.to_thread(flood, await node.start("flooded", ports=published(8081, "::")))
            assert await is_served(node.host, "::1", web)

    node.run(scenario)


def test_a_bug_in_the_relay_does_not_end_the_worker(node: RoutedNode, monkeypatch: pytest.MonkeyPatch):
    receive, failures = port_proxy._receive_datagram, [NotImplementedError()]

    async def fail_once(listener: socket.socket) -> object:
        if failures:
            raise failures.pop()
        return await receive(listener)

    monkeypatch.setattr(port_proxy, "_receive_datagram", fail_once)
    monkeypatch.setattr(port_proxy, "RETRY_SECONDS", 0)

    async def scenario() -> None:
        async with node.worker():
            assert await is_served(node.host, "::1", await node.start("web", ports=published(8080)))
            assert not failures

    node.run(scenario)
