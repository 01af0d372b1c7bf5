"""`service port-forward` with real local sockets and a scripted relay."""

import asyncio
import random
import re
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from lib.fakes.relay import FakeRelay, opened
from lib.scale.sessions import time_passes
from lib.sim.virtual_time import VirtualLoop
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.cli.client.relay import RelayClient, StreamBroken
from pyswarm.cli.commands.tasks.forwarder import Forwarder, PortMapping
from pyswarm.cli.commands.tasks.port_forward import parse_port_mapping
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.rpc.server import serve_unix
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, Unavailable
from pyswarm.proto.v1 import relay_pb2_grpc
from pyswarm.proto.v1.relay_pb2 import RelayOutput


class Forward(FakeRelay):
    """Each connection echoes. At the end of its input it sends its forward's id; `break` breaks it."""

    def __init__(self) -> None:
        super().__init__()
        self.next_task: asyncio.Queue[str | Exception] = asyncio.Queue(4)
        self.task_ends: asyncio.Queue[Exception] = asyncio.Queue(1)
        self.lines: asyncio.Queue[str] = asyncio.Queue(20)

    async def script(self, request, inputs):
        if request.HasField("forward"):
            if isinstance(task := await self.next_task.get(), Exception):
                raise task
            yield opened(task)
            raise await self.task_ends.get()
        yield opened()
        async for message in inputs:
            if message.close:
                break
            if message.data == b"break":
                raise Unavailable("connection reset by the task")
            yield RelayOutput(data=message.data)
        yield RelayOutput(data=request.connect.forward_id.encode())
        yield RelayOutput(close=True)


@asynccontextmanager
async def forwarding(
    folder: Path, monkeypatch: pytest.MonkeyPatch, target: str = "web"
) -> AsyncIterator[tuple[Forward, int, asyncio.Task]]:
    relay = Forward()
    monkeypatch.setattr("click.echo", lambda line, **_: relay.lines.put_nowait(line))
    relay.next_task.put_nowait("t1")
    server = await serve_unix(folder / "s", [lambda server: relay_pb2_grpc.add_RelayServicer_to_server(relay, server)])
    async with open_unix_channel(folder / "s") as channel:
        running = asyncio.create_task(Forwarder(RelayClient(channel), target, "127.0.0.1", [PortMapping(0, 80)]).run())
        try:
            line = await asyncio.wait_for(relay.lines.get(), TIMEOUT_SECONDS)
            match = re.fullmatch(r"Forwarding 127.0.0.1:(\d+) to port 80 of task web.1 on node w1 \(t1\)", line)
            assert match, line
            yield relay, int(match[1]), running
        finally:
            running.cancel()
            await asyncio.wait([running])
            await server.stop(None)


async def exchange(connection: tuple[asyncio.StreamReader, asyncio.StreamWriter], data: bytes) -> bytes:
    """Send, half-close, and read to the end."""
    reader, writer = connection
    writer.write(data)
    writer.write_eof()
    try:
        return await reader.read()
    finally:
        writer.close()


async def test_a_broken_connection_is_reset_and_leaves_the_others_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    async with forwarding(tmp_path, monkeypatch) as (relay, port, _):
        healthy, broken = [await asyncio.open_connection("127.0.0.1", port) for _ in range(2)]
        with pytest.raises(ConnectionResetError):
            await exchange(broken, b"break")
        assert await relay.lines.get() == "A connection to port 80 failed: connection reset by the task"
        data = random.Random(1).randbytes(2_000_000)
        assert await exchange(healthy, data) == data + b"forward-t1"


@pytest.mark.parametrize(("target", "followed"), [("web", "web"), ("t1", "web.1")])
async def test_a_replaced_task_is_followed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, target: str, followed: str):
    async with forwarding(tmp_path, monkeypatch, target) as (relay, port, _):
        relay.task_ends.put_nowait(FailedPrecondition("the task has ended"))
        assert await relay.lines.get() == f"Lost task web.1 on node w1: the task has ended. Waiting for {followed}."
        waiting = await asyncio.open_connection("127.0.0.1", port)
        relay.next_task.put_nowait(FailedPrecondition("the task is starting"))
        relay.next_task.put_nowait("t2")
        assert await exchange(waiting, b"") == b"forward-t2"
        assert (await relay.lines.get()).endswith("(t2)")
        assert [request.target for request in relay.requests] == [target, followed, followed, ""]


async def test_a_removed_service_ends_the_forward(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    async with forwarding(tmp_path, monkeypatch) as (relay, port, running):
        relay.next_task.put_nowait(NotFound("no such service: web"))
        relay.task_ends.put_nowait(FailedPrecondition("the task has ended"))
        with pytest.raises(ExceptionGroup) as raised:
            await running
        assert raised.group_contains(StreamBroken, match="no such service: web")
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", port)


@pytest.mark.parametrize(("lifetime_seconds", "expected"), [(0.0, range(20, 31)), (59.0, range(10, 12))])
def test_a_forward_that_fails_at_once_is_reopened_ever_more_slowly(lifetime_seconds: float, expected: range):
    """Each opening commits an audit record. A node whose runtime is down accepts the stream, and then fails it."""
    targets = []

    async def fail() -> None:
        await time_passes(lifetime_seconds)
        raise Unavailable("the runtime does not answer")

    @asynccontextmanager
    async def forward(target: str, _: list[int]) -> AsyncIterator[Any]:
        targets.append(target)
        yield SimpleNamespace(task=opened().task, wait=fail)

    relay: Any = SimpleNamespace(forward=forward)
    with asyncio.Runner(loop_factory=VirtualLoop) as runner, pytest.raises(TimeoutError):
        runner.run(asyncio.wait_for(Forwarder(relay, "web", "127.0.0.1", []).run(), 600))
    assert len(targets) in expected


def test_a_port_in_use_and_a_bad_address_are_explained(pyswarm: Any, control: Any):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        error = pyswarm.fails("service", "port-forward", "web", f"{port}:80")
    assert f"cannot listen on 127.0.0.1:{port}: address already in use\nChoose another local port" in error
    assert pyswarm.run("service", "port-forward", "--address", "here", "web", "80").status == 125


def test_port_mappings():
    assert [parse_port_mapping(text) for text in ("80", "8080:80/tcp", ":80")] == [(80, 80), (8080, 80), (0, 80)]
    for text in ("", "0", "80:", "65536:80", "53/udp", "host:80", "127.0.0.1:1:2", "\u0668\u0660", "80\n"):
        with pytest.raises(InvalidArgument):
            parse_port_mapping(text)
    generator = random.Random(1)
    for _ in range(2000):
        with suppress(InvalidArgument):
            local, remote = parse_port_mapping("".join(generator.choices("0169::-", k=generator.randrange(12))))
            assert 0 <= local <= 65535
            assert 0 < remote <= 65535
