"""Listen on a port of the machine's 127.0.0.1, and relay each client to the first of its targets that answers."""

import asyncio
import errno
import os
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Any, Final

from pyswarm.common.log import get_logger
from pyswarm.common.values.ports import LOOPBACK
from pyswarm.deploy.lab.uplink.ports import Port, Target
from pyswarm.worker.kernel.sysctls import UDP_FLOW_SECONDS
from pyswarm.worker.tcp_relay import copy_both_ways, reset_on_close

log = get_logger(__name__)

CONNECT_SECONDS: Final = 1.0
"""A host answers within milliseconds, unless it is cut off, or has chosen a task on a host that is."""
UDP_FLOWS_MAX: Final = 4096
_ACCEPT_RETRY_SECONDS: Final = 1.0
_DATAGRAM_BYTES: Final = 65535

Dial = Callable[[Target, socket.SocketKind], Awaitable[socket.socket]]
"""Returns a connected socket that does not block. Raises OSError."""


def listen(port: Port) -> socket.socket:
    """Raises OSError, also if a node or Docker publishes the port by a NAT rule, without a listener."""
    is_tcp, address = port.protocol == "tcp", (LOOPBACK, port.number)
    with ExitStack() as on_failure:
        listener = on_failure.enter_context(socket.socket(type=socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM))
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, is_tcp)
        listener.bind(address)
        if is_tcp:
            with socket.socket() as probe:
                probe.settimeout(CONNECT_SECONDS)
                if probe.connect_ex(address) == 0:
                    raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
            listener.listen(socket.SOMAXCONN)
        listener.setblocking(False)
        on_failure.pop_all()
    return listener


async def relay_connections(listener: socket.socket, connect: Callable[[], Awaitable[socket.socket]]) -> None:
    """Relay each client of a stream socket to a new connection, until cancelled."""
    async with asyncio.TaskGroup() as connections:
        while True:
            try:
                client, _ = await asyncio.get_running_loop().sock_accept(listener)
            except OSError as error:
                log.warning("failed to accept a connection", address=str(listener.getsockname()), reason=str(error))
                await asyncio.sleep(_ACCEPT_RETRY_SECONDS)
            else:
                connections.create_task(_relay_connection(client, connect))


async def _relay_connection(client: socket.socket, connect: Callable[[], Awaitable[socket.socket]]) -> None:
    with client:
        try:
            with await connect() as upstream:
                await copy_both_ways(client, upstream)
        except* OSError:
            reset_on_close(client)


class PortRelay:
    """Serves one port in the task group `tasks`, until `close`. Raises OSError like `listen`."""

    def __init__(self, port: Port, dial: Dial, tasks: asyncio.TaskGroup) -> None:
        self._listener = listen(port)
        self._port = port
        self._dial = dial
        self._targets: list[Target] = []
        self._flows: dict[Any, tuple[socket.socket, asyncio.Task[None]]] = {}
        is_tcp = port.protocol == "tcp"
        self._task = tasks.create_task(
            relay_connections(self._listener, self._connect) if is_tcp else self._serve_udp()
        )
        self._task.add_done_callback(lambda _: self._listener.close())

    def set_targets(self, targets: Sequence[Target]) -> None:
        if set(targets) != set(self._targets):
            self._targets = list(targets)
            for _, replies in self._flows.values():  # nothing else tells a UDP flow that its host is gone
                replies.cancel()

    def close(self) -> None:
        self._task.cancel()

    async def _serve_udp(self) -> None:
        async with asyncio.TaskGroup() as flows:
            while True:
                with suppress(OSError):  # a datagram that cannot be forwarded is dropped, as UDP allows
                    datagram, client = await asyncio.get_running_loop().sock_recvfrom(self._listener, _DATAGRAM_BYTES)
                    if client not in self._flows:
                        await self._open_flow(client, flows)
                    self._flows[client][0].send(datagram)
                await asyncio.sleep(0)  # a socket that is always readable would starve the event loop

    async def _open_flow(self, client: Any, flows: asyncio.TaskGroup) -> None:
        if len(self._flows) >= UDP_FLOWS_MAX:
            next(iter(self._flows.values()))[1].cancel()
        upstream = await self._connect()
        replies = flows.create_task(self._relay_replies(upstream, client))
        self._flows[client] = upstream, replies
        replies.add_done_callback(lambda _: self._flows.pop(client)[0].close())

    async def _relay_replies(self, upstream: socket.socket, client: Any) -> None:
        with suppress(OSError):  # the flow is idle or was refused; the next datagram opens a new one
            while True:
                async with asyncio.timeout(UDP_FLOW_SECONDS):
                    reply = await asyncio.get_running_loop().sock_recv(upstream, _DATAGRAM_BYTES)
                self._listener.sendto(reply, client)
                await asyncio.sleep(0)

    async def _connect(self) -> socket.socket:
        """A target that fails is tried last from then on."""
        failure = OSError(errno.EHOSTUNREACH, f"no host serves port {self._port}")
        for target in list(self._targets):
            try:
                async with asyncio.timeout(CONNECT_SECONDS):
                    return await self._dial(target, self._listener.type)
            except OSError as error:
                failure = error
                self._targets.sort(key=target.__eq__)
        raise failure
