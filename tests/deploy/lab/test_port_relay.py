"""The relay of one port on 127.0.0.1, with real sockets."""

import asyncio
import errno
import socket
from contextlib import asynccontextmanager, closing

import pytest
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.deploy.lab.uplink import relay
from pyswarm.deploy.lab.uplink.ports import Port, Target


def bound(kind):
    sock = socket.socket(type=kind | socket.SOCK_NONBLOCK)
    sock.bind(("127.0.0.1", 0))
    return sock


@asynccontextmanager
async def relaying(kind, dialled):
    async def dial(target, kind):
        dialled.append(target.host)
        if target.host == "cut off":
            await asyncio.Event().wait()
        if target.host == "down":
            raise OSError(errno.EHOSTDOWN, "down")
        sock = socket.socket(type=kind)
        sock.connect(("127.0.0.1", target.port))
        sock.setblocking(False)
        return sock

    with bound(kind) as free:
        address = free.getsockname()
    port = Port(address[1], "tcp" if kind == socket.SOCK_STREAM else "udp")
    async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as tasks:
        with closing(relay.PortRelay(port, dial, tasks)) as port_relay:
            yield port_relay, address


async def test_only_the_first_client_waits_for_lost_hosts(monkeypatch):
    monkeypatch.setattr(relay, "CONNECT_SECONDS", 0.01)
    loop, dialled = asyncio.get_running_loop(), []
    with bound(socket.SOCK_STREAM) as server:
        server.listen()
        async with relaying(socket.SOCK_STREAM, dialled) as (port_relay, address):
            for _ in range(2):
                port_relay.set_targets([Target(host, server.getsockname()[1]) for host in ("cut off", "down", "up")])
                with socket.create_connection(address) as client, (await loop.sock_accept(server))[0] as accepted:
                    client.sendall(b"hello")
                    assert await loop.sock_recv(accepted, 10) == b"hello"
    assert dialled == ["cut off", "down", "up", "up"]


async def test_a_client_is_reset_if_no_host_serves_the_port():
    async with relaying(socket.SOCK_STREAM, []) as (_, address):
        with socket.create_connection(address) as client:
            client.setblocking(False)
            with pytest.raises(ConnectionResetError):
                await asyncio.get_running_loop().sock_recv(client, 1)


async def test_a_udp_flow_moves_when_its_host_is_gone():
    loop, udp = asyncio.get_running_loop(), socket.SOCK_DGRAM
    async with relaying(udp, []) as (port_relay, address):
        with bound(udp) as client, bound(udp) as first, bound(udp) as second:
            for server in (first, second):
                port_relay.set_targets([Target("up", server.getsockname()[1])])
                for _ in range(5):
                    await asyncio.sleep(0)
                client.sendto(b"question", address)
                datagram, source = await loop.sock_recvfrom(server, 10)
                server.sendto(datagram.upper(), source)
                assert await loop.sock_recvfrom(client, 10) == (b"QUESTION", address)


def test_a_busy_port_stays_with_its_program():
    with socket.create_server(("127.0.0.1", 0)) as other, pytest.raises(OSError, match="in use"):
        relay.listen(Port(other.getsockname()[1]))
