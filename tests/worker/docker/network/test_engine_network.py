"""Published ports of a node that uses Docker Engine, on real sockets. Each task has its own loopback address."""

import asyncio
import socket
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable

import pytest
from lib.util.ports import free_port
from lib.util.timeouts import eventually

from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, Unavailable
from pyswarm.worker.docker.network import addresses, relay
from pyswarm.worker.docker.network.engine_network import EngineNetwork
from pyswarm.worker.network.model.container_links import NetworkAddress, NetworkRequest
from pyswarm.worker.tcp_relay import reset_on_close

HOST = "127.0.0.1"

Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class Node:
    """The network, and the programs of its tasks. By default one sends its name, and echoes its input after EOF."""

    def __init__(self) -> None:
        self.port = free_port()
        self.addresses: dict[str, str] = {}
        self.targets: dict[str, int] = {}
        self.servers: dict[str, asyncio.Server] = {}
        self.is_engine_up = True
        self.network = EngineNetwork(self.address_of, host=HOST)
        self._writers: list[asyncio.StreamWriter] = []
        self._running: asyncio.Task[None] | None = None

    async def address_of(self, task_id: str) -> str:
        if not self.is_engine_up:
            raise Unavailable("the Engine is down")
        return self.addresses.get(task_id, "")

    async def start_agent(self, *ready: str) -> None:
        await self.stop_agent()
        self.network = EngineNetwork(self.address_of, host=HOST)
        await self.network.start({NetworkRequest(name): self.ports_of(name) for name in ready})
        self._running = asyncio.create_task(self.network.run())

    async def stop_agent(self) -> None:
        if self._running is not None:
            assert self._running.cancel(), self._running.exception()
            await asyncio.wait({self._running})
            self._running = None
        await self.network.close()

    def ports_of(self, name: str) -> list[tuple[str, int, int]]:
        return [("tcp", self.port, self.targets[name])]

    async def serve(self, name: str, address: str, handler: Handler | None = None) -> None:
        async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._writers.append(writer)
            if handler is not None:
                await handler(reader, writer)
                return
            writer.write(f"{name}\n".encode())
            try:
                writer.write(await reader.read())
            except ConnectionResetError:
                writer.transport.abort()
            writer.close()

        self.servers[name] = await asyncio.start_server(handle, address, self.targets.get(name, 0))
        self.addresses[name], self.targets[name] = self.servers[name].sockets[0].getsockname()

    async def run_task(self, name: str, handler: Handler | None = None) -> None:
        await self.network.join(NetworkRequest(name))
        await self.serve(name, f"127.0.1.{len(self.servers) + 1}", handler)
        await self.network.publish(name, self.ports_of(name))

    async def connect(self, port: int = 0) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection(HOST, port or self.port)
        self._writers.append(writer)
        return reader, writer

    async def ask(self, port: int = 0) -> str:
        reader, writer = await self.connect(port)
        name = await reader.readline()
        writer.write_eof()
        await reader.read()
        return name.decode().strip()

    async def end(self) -> None:
        await self.stop_agent()
        for server in self.servers.values():
            server.close()
        for writer in self._writers:
            writer.transport.abort()
        await asyncio.sleep(0)


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    made = Node()
    await made.start_agent()
    yield made
    await made.end()


async def test_a_port_is_balanced_over_the_ready_tasks_and_listens_only_while_there_is_one(node: Node):
    await node.run_task("a")
    await node.run_task("b")
    assert Counter([await node.ask() for _ in range(6)]) == {"a": 3, "b": 3}
    await node.network.unpublish("a")
    assert {await node.ask() for _ in range(3)} == {"b"}
    await node.network.unpublish("b")
    with pytest.raises(ConnectionRefusedError):
        await node.ask()
    await node.network.publish("a", node.ports_of("a"))
    assert await node.ask() == "a"


async def test_a_refused_connection_goes_to_another_task_and_is_reset_when_none_is_left(node: Node):
    await node.run_task("a")
    await node.run_task("b")
    node.servers["a"].close()
    assert {await node.ask() for _ in range(4)} == {"b"}
    node.servers["b"].close()
    with pytest.raises(ConnectionResetError):
        await node.ask()


async def test_an_open_connection_drains_after_its_task_is_unpublished_and_keeps_half_close(node: Node):
    await node.run_task("a")
    reader, writer = await node.connect()
    await reader.readline()
    await node.network.unpublish("a")
    request = bytes(range(256)) * 4096
    writer.write(request)
    writer.write_eof()
    assert await reader.read() == request


async def test_a_connection_to_a_task_that_has_ended_is_reset_after_a_while(
    node: Node, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(relay, "LINGER_SECONDS", 0.01)
    await node.run_task("a")
    reader, _ = await node.connect()
    await reader.readline()
    await node.network.leave("a")
    with pytest.raises(ConnectionResetError):
        await reader.read()


async def test_a_reset_by_the_task_reaches_the_client_as_a_reset(node: Node):
    async def crash(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        reset_on_close(writer.get_extra_info("socket"))
        writer.transport.abort()

    await node.run_task("a", crash)
    reader, writer = await node.connect()
    writer.write(b"request\n")
    with pytest.raises(ConnectionResetError):
        await reader.read()


async def test_a_task_that_does_not_read_stops_its_client(node: Node):
    async def stall(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.transport.pause_reading()

    async def send(megabytes: int) -> None:
        for _ in range(megabytes):
            writer.write(bytes(1 << 20))
            await asyncio.wait_for(writer.drain(), 0.1)

    await node.run_task("a", stall)
    _, writer = await node.connect()
    with pytest.raises(TimeoutError):
        await send(100)


async def test_a_flood_of_one_port_leaves_connections_for_the_others(node: Node, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(relay, "CONNECTIONS_MAX", 4)
    await node.start_agent()
    await node.run_task("a")
    other = free_port()
    await node.network.publish("a", [("tcp", other, node.targets["a"])])
    for _ in range(2):
        reader, writer = await node.connect()
        await reader.readline()
    with pytest.raises(ConnectionResetError):
        await node.ask()
    assert await node.ask(other) == "a"
    writer.write_eof()
    await reader.read()
    await eventually(lambda: node.network._relay._connection_count == 1)
    assert await node.ask() == "a"


async def test_a_task_is_found_at_a_new_address_and_at_its_last_one_while_the_engine_is_down(
    node: Node, monkeypatch: pytest.MonkeyPatch
):
    await node.run_task("a")
    assert await node.ask() == "a"
    node.servers["a"].close()
    await node.serve("a", "127.0.2.1")
    monkeypatch.setattr(addresses, "MAX_AGE_SECONDS", 0.0)
    assert await node.ask() == "a"
    node.is_engine_up = False
    assert await node.ask() == "a"


async def test_an_address_that_the_engine_has_taken_back_gets_no_connections(
    node: Node, monkeypatch: pytest.MonkeyPatch
):
    """Another container may have it, before the agent has learnt that its own has exited."""
    monkeypatch.setattr(addresses, "MAX_AGE_SECONDS", 0.0)
    await node.run_task("a")
    assert await node.ask() == "a"
    del node.addresses["a"]
    with pytest.raises(ConnectionResetError):
        await node.ask()


async def test_a_taken_port_is_reported_with_a_remedy_and_none_of_the_tasks_ports_opens(node: Node):
    await node.network.join(NetworkRequest("a"))
    with socket.create_server((HOST, 0)) as other:
        ports = [("tcp", node.port, 80), ("tcp", other.getsockname()[1], 80)]
        for attempt in (node.network.check(ports), node.network.publish("a", ports)):
            with pytest.raises(
                AlreadyExists, match=f"^port {ports[1][1]}/tcp is in use on this node: Address"
            ) as error:
                await attempt
            assert "publish another port" in error.value.remedy
    with pytest.raises(ConnectionRefusedError):
        await node.ask()
    assert not node.network.problems()


async def test_a_restarted_agent_listens_again_and_waits_for_a_port_that_was_taken(
    node: Node, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(relay, "RETRY_SECONDS", 0.01)
    await node.run_task("a")
    await node.start_agent("a")
    assert await node.ask() == "a"
    await node.stop_agent()
    with socket.create_server((HOST, node.port)):
        await node.start_agent("a")
        (problem,) = node.network.problems()
        assert f"port {node.port}/tcp is in use" in problem.what
    await eventually(lambda: not node.network.problems())
    assert await node.ask() == "a"


async def test_host_mode_ports_are_left_to_the_engine(node: Node):
    with socket.socket(type=socket.SOCK_DGRAM) as engine:
        engine.bind((HOST, 0))
        ports = (("tcp", node.port, 80), ("udp", engine.getsockname()[1], 53))
        await node.network.join(NetworkRequest("a", host_ports=ports))
        assert node.network.port_bindings("a") == ports
        with pytest.raises(AlreadyExists, match="/udp is in use"):
            await node.network.check(ports)
        node.addresses["a"] = "127.0.1.1"
        await node.network.check(ports)  # the container runs, so the port is its own
    await node.network.publish("a", ports)
    with pytest.raises(ConnectionRefusedError):
        await node.ask()


async def test_probes_reach_a_task_once_it_has_an_address(node: Node):
    request = NetworkRequest("a")
    await node.network.join(request)
    with pytest.raises(OSError, match="has no address"):
        await node.network.probe_socket(request)
    await node.serve("a", "127.0.1.1")
    address, probe = await node.network.probe_socket(request)
    probe.close()
    assert address == "127.0.1.1"
    assert await node.network.is_listening("a", {node.port, node.targets["a"]}, pid=0)
    assert not await node.network.is_listening("a", {node.port}, pid=0)


async def test_what_the_node_cannot_do_is_refused(node: Node):
    with pytest.raises(FailedPrecondition, match="network back is not available"):
        await node.network.join(NetworkRequest("a", (NetworkAddress("id", "back", "10.0.0.2"),)))
    await node.network.join(NetworkRequest("a"))
    with pytest.raises(FailedPrecondition, match="53/udp cannot be published in ingress mode"):
        await node.network.publish("a", [("udp", 53, 53)])
