"""The TCP relay for ports in ingress mode: round-robin over the ready tasks of this node.

A port listens only while it has a ready task, so clients and external load balancers are refused otherwise. Tasks see
the node as their client. The sockets belong to the agent, so a restart of the agent ends the relayed connections.
"""

import asyncio
import os
import socket
import sys
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import AlreadyExists
from pyswarm.proto.model.networks import NetworkTrouble
from pyswarm.worker.docker.network.addresses import TaskAddresses
from pyswarm.worker.tcp_relay import copy_both_ways, reset_on_close

log = get_logger(__name__)

CONNECTIONS_MAX = 16_384
"""The limit for all ports together; lower if the agent has a low limit of open files."""

CONNECT_SECONDS = 3.0
TASKS_TRIED_MAX = 5
LINGER_SECONDS = 30.0
"""How long a client may take to read what a task sent before it ended."""

RETRY_SECONDS = 1.0
_ACCEPT_RETRY_SECONDS = 0.1


@dataclass(eq=False)
class _Port:
    """`targets` maps each ready task's id to its port. `listener` is None while there is a `problem`."""

    number: int
    targets: dict[str, int] = field(default_factory=dict)
    turn: int = 0
    listener: socket.socket | None = None
    problem: NetworkTrouble | None = None
    server: asyncio.Task[None] | None = None


class IngressRelay:
    """A port listens once it is added, and is served while `run` is running. `host` is the address to listen on."""

    def __init__(self, addresses: TaskAddresses, *, host: str = "") -> None:
        self._addresses = addresses
        self._host = host
        self._limit = _connection_limit()
        self._ports: dict[int, _Port] = {}
        self._ports_lock = asyncio.Lock()
        """Held while a port opens or closes: its number is free only once its server has ended."""
        self._group: asyncio.TaskGroup | None = None
        self._connections: Counter[int] = Counter()
        self._connection_count = 0
        self._is_at_limit = False
        self._deadlines: dict[str, set[asyncio.Timeout]] = {}
        """The deadlines of the open connections, by task id."""

    async def run(self) -> None:
        """Relay until cancelled."""
        async with asyncio.TaskGroup() as group:
            self._group = group
            try:
                for port in self._ports.values():
                    self._start(port)
                await asyncio.Event().wait()
            finally:
                self._group = None

    async def check(self, number: int) -> None:
        """Raise AlreadyExists if `add` would fail to open this port."""
        async with self._ports_lock:
            if (port := self._ports.get(number)) is None or port.listener is None:
                bind_port("tcp", number, self._host).close()

    async def add(self, task_id: str, targets: Mapping[int, int], *, waits_for_ports: bool = False) -> None:
        """Start sending new connections to a task. `targets` are its ports by published number.

        A port that is taken raises AlreadyExists, and nothing is changed. With `waits_for_ports` it is listed in
        `problems` instead, and retried.
        """
        async with self._ports_lock:
            try:
                for number, target in targets.items():
                    port = self._ports.setdefault(number, _Port(number))
                    port.targets[task_id] = target
                    try:
                        self._listen(port)
                    except AlreadyExists:
                        if not waits_for_ports:
                            raise
                    self._start(port)
            except AlreadyExists:
                await self._remove(task_id)
                raise

    async def remove(self, task_id: str) -> None:
        """Stop sending new connections to a task. Open ones continue."""
        async with self._ports_lock:
            await self._remove(task_id)

    def expire_connections(self, task_id: str) -> None:
        """Limit the remaining time of the connections to a task that has ended."""
        for deadline in self._deadlines.get(task_id, ()):
            if deadline.when() is None:
                deadline.reschedule(asyncio.get_running_loop().time() + LINGER_SECONDS)

    def problems(self) -> tuple[NetworkTrouble, ...]:
        return tuple(port.problem for port in self._ports.values() if port.problem is not None)

    async def close(self) -> None:
        """Close all listeners. The connections end with `run`."""
        for task_id in {task_id for port in self._ports.values() for task_id in port.targets}:
            await self.remove(task_id)

    # -- listeners

    def _listen(self, port: _Port) -> None:
        if port.listener is not None:
            return
        try:
            port.listener, port.problem = bind_port("tcp", port.number, self._host), None
        except AlreadyExists as error:
            if port.problem is None:
                log.warning(error.message, remedy=error.remedy)
            port.problem = NetworkTrouble(error.message, error.remedy)
            raise

    def _start(self, port: _Port) -> None:
        if self._group is not None and (port.server is None or port.server.done()):
            port.server = self._group.create_task(self._serve(port, self._group), name="relay-listener")

    async def _remove(self, task_id: str) -> None:
        for port in self._ports.values():
            port.targets.pop(task_id, None)
        unused = [self._ports.pop(port.number) for port in list(self._ports.values()) if not port.targets]
        servers = {port.server for port in unused if port.server is not None and port.server.cancel()}
        try:
            if servers:
                await asyncio.wait(servers)
        finally:
            for port in unused:
                if port.listener is not None:
                    port.listener.close()

    async def _serve(self, port: _Port, group: asyncio.TaskGroup) -> None:
        while (listener := port.listener) is None:
            await asyncio.sleep(RETRY_SECONDS)
            try:
                self._listen(port)
            except AlreadyExists:
                continue  # still listed in `problems`
        while True:
            try:
                client, _ = await asyncio.get_running_loop().sock_accept(listener)
            except ConnectionError:
                continue  # the client was reset while it waited in the queue
            except OSError as error:
                log.warning("failed to accept a connection", port=port.number, reason=str(error))
                await asyncio.sleep(_ACCEPT_RETRY_SECONDS)
                continue
            self._admit(port, client, group)
            await asyncio.sleep(0)  # accepting does not yield while clients are waiting

    # -- connections

    def _admit(self, port: _Port, client: socket.socket, group: asyncio.TaskGroup) -> None:
        """Accept or reset a new connection.

        A port may not have more connections than there are free slots, so a flood on one port cannot starve the others.
        """
        if self._connections[port.number] >= self._limit - self._connection_count:
            if not self._is_at_limit:
                log.warning("too many relayed connections: resetting new ones", port=port.number, limit=self._limit)
            self._is_at_limit = True
            reset_on_close(client)
            client.close()
            return

        def on_done(_: object) -> None:
            """Clean up in a callback, which runs even if the asyncio task is cancelled before it starts."""
            client.close()
            self._connection_count -= 1
            self._connections[port.number] -= 1
            if not self._connections[port.number]:
                del self._connections[port.number]
                self._is_at_limit = False

        self._connection_count += 1
        self._connections[port.number] += 1
        group.create_task(self._relay(port, client), name="relay-connection").add_done_callback(on_done)

    async def _relay(self, port: _Port, client: socket.socket) -> None:
        is_complete = False
        try:
            task_id, upstream = await self._connect(port)
            with upstream:
                try:
                    await self._copy(task_id, client, upstream)
                    is_complete = True
                finally:
                    if not is_complete:
                        reset_on_close(upstream)
        except* OSError as errors:
            log.debug("a relayed connection failed", port=port.number, reason=repr(errors.exceptions[0]))
        finally:
            if not is_complete:
                reset_on_close(client)

    async def _copy(self, task_id: str, client: socket.socket, upstream: socket.socket) -> None:
        async with asyncio.timeout(None) as deadline:
            deadlines = self._deadlines.setdefault(task_id, set())
            deadlines.add(deadline)
            try:
                await copy_both_ways(client, upstream)
            finally:
                deadlines.remove(deadline)
                if not deadlines:
                    del self._deadlines[task_id]

    async def _connect(self, port: _Port) -> tuple[str, socket.socket]:
        """Connect to the task whose turn it is, or else to another one. Raises OSError if none accepts."""
        tried: set[str] = set()
        round_robin_index = port.turn = port.turn + 1
        while len(tried) < TASKS_TRIED_MAX and (untried := [id for id in port.targets if id not in tried]):
            task_id = untried[round_robin_index % len(untried)]
            tried.add(task_id)
            try:
                return task_id, await self._connect_to(task_id, port.targets[task_id])
            except OSError as error:
                log.debug("failed to connect to a task", task=task_id, port=port.number, reason=repr(error))
        raise ConnectionRefusedError(f"no task accepts connections for port {port.number}")

    async def _connect_to(self, task_id: str, target: int) -> socket.socket:
        address = await self._addresses.get(task_id)
        try:
            return await open_connection(address, target)
        except OSError:
            self._addresses.invalidate(task_id)
            if (current := await self._addresses.get(task_id)) == address:
                raise
        return await open_connection(current, target)


def bind_port(protocol: str, number: int, host: str = "") -> socket.socket:
    """Return a socket that holds an IPv4 port, and listens if it is TCP. Raises AlreadyExists.

    `create_server` sets SO_REUSEADDR except on Windows, where it would let two programs share the port.
    SO_EXCLUSIVEADDRUSE is not set there either: it prevents reopening the port while an earlier connection drains.
    """
    try:
        if protocol == "tcp":
            sock = socket.create_server((host, number), backlog=socket.SOMAXCONN)
        else:
            sock = _bind_udp(host, number)
    except OSError as error:
        raise _port_in_use(protocol, number, error) from error
    sock.setblocking(False)
    return sock


def _bind_udp(host: str, number: int) -> socket.socket:
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    try:
        sock.bind((host, number))
    except OSError:
        sock.close()
        raise
    return sock


def _port_in_use(protocol: str, number: int, error: OSError) -> AlreadyExists:
    cause = (error.strerror or str(error)).partition(" (while attempting")[0]
    command = f"netstat -abno -p {protocol}" if sys.platform == "win32" else f"ss -tulpn sport = {number}"
    return AlreadyExists(
        f"port {number}/{protocol} is in use on this node: {cause}",
        remedy=f"Stop the process or container that has it (`{command}` or `docker ps` names it), "
        "or publish another port.",
    )


async def open_connection(address: str, number: int) -> socket.socket:
    """Raises OSError."""
    if not address:
        raise ConnectionRefusedError("the container has no address")
    upstream = socket.socket()
    try:
        upstream.setblocking(False)
        async with asyncio.timeout(CONNECT_SECONDS):
            await asyncio.get_running_loop().sock_connect(upstream, (address, number))
    except BaseException:
        upstream.close()
        raise
    return upstream


def _connection_limit() -> int:
    """A connection takes two descriptors, and the relay may use half of the agent's. Windows has no such limit."""
    if sys.platform == "win32":
        return CONNECTIONS_MAX
    return min(CONNECTIONS_MAX, os.sysconf("SC_OPEN_MAX") // 4)
