"""A BuildKit client that runs a build as buildx does, and can be made to misbehave.

It shares the engine's message definitions, so only tests with stock clients prove that the field numbers are
BuildKit's.
"""

import asyncio
import secrets
import stat
import tempfile
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
from lib.timeouts import TIMEOUT_SECONDS

from pyswarm.engine.buildkit import grpc_bridge
from pyswarm.engine.buildkit.file_listing import go_mode
from pyswarm.engine.http.wire import Wire
from pyswarm.proto.v1 import buildkit_pb2 as kit

CONTROL, BRIDGE = "/moby.buildkit.v1.Control/", "/moby.buildkit.v1.frontend.LLBBridge/"
Packet = kit.Packet


@dataclass
class SessionServices:
    """The services that the session offers. Directories are always listed in full; a content of None is a directory."""

    directories: dict[str, Mapping[str, bytes | None]]
    secrets: Mapping[str, bytes] = field(default_factory=dict)
    upload: bytes = b""
    tamper: Callable[[str, kit.Packet], kit.Packet] = lambda _, packet: packet
    asked: list[list[tuple[str, str]]] = field(default_factory=list)
    sent: list[str] = field(default_factory=list)
    received: dict[bytes, bytes] = field(default_factory=dict)
    key: str = field(default_factory=lambda: secrets.token_hex(8))

    def handlers(self) -> list[grpc.GenericRpcHandler]:
        def both(method: Any, kind: Any) -> Any:
            return grpc.stream_stream_rpc_method_handler(method, kind.FromString, kind.SerializeToString)

        secret = grpc.unary_unary_rpc_method_handler(self._secret, kit.Named.FromString, kit.Piece.SerializeToString)
        services = {
            "moby.filesync.v1.FileSync": {"DiffCopy": both(self._give, Packet)},
            "moby.filesync.v1.FileSend": {"DiffCopy": both(self._take, Packet)},
            "moby.upload.v1.Upload": {"Pull": both(self._pull, kit.Piece)},
            "moby.buildkit.secrets.v1.Secrets": {"GetSecret": secret},
        }
        return [grpc.method_handlers_generic_handler(name, methods) for name, methods in services.items()]

    async def _secret(self, named: kit.Named, context: Any) -> kit.Piece:
        if named.name not in self.secrets:
            await context.abort(grpc.StatusCode.NOT_FOUND, "no such secret")
        return kit.Piece(data=self.secrets[named.name])

    async def _pull(self, _: object, context: Any) -> None:
        await context.write(kit.Piece(data=self.upload))

    async def _give(self, _: object, context: Any) -> None:
        self.asked.append([(name, value) for name, value in context.invocation_metadata()])
        directory = dict(self.asked[-1])["dir-name"]
        files = list(self.directories[directory].items())

        async def write(**members: Any) -> None:
            await context.write(self.tamper(directory, Packet(**members)))

        for path, text in files:
            mode = go_mode(stat.S_IFDIR | 0o755 if text is None else stat.S_IFREG | 0o644)
            await write(file=kit.File(path=path.encode(), mode=mode, size=len(text or b"")))
        await write()
        while (packet := await context.read()) and packet.kind == Packet.WANTED:
            path, text = files[packet.place]
            self.sent.append(path)
            for start in range(0, len(text or b""), 1 << 15):
                await write(kind=Packet.DATA, place=packet.place, data=text[start : start + (1 << 15)])
            await write(kind=Packet.DATA, place=packet.place)
        await write(kind=Packet.END)

    async def _take(self, _: object, context: Any) -> None:
        files = []
        while (packet := await context.read()).HasField("file"):
            files.append(packet.file)
        for place, file in enumerate(files):
            self.received[file.path] = file.link
            if file.size:
                await context.write(Packet(kind=Packet.WANTED, place=place))
                while data := (await context.read()).data:
                    self.received[file.path] += data
        await context.write(Packet(kind=Packet.END))
        await context.read()


@dataclass
class SolveOutcome:
    progress: kit.Progress = field(default_factory=kit.Progress)
    facts: Mapping[str, str] = field(default_factory=dict)
    failure: kit.Failure | None = None
    has_output: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def log_output(self) -> bytes:
        return b"".join(each.data for each in self.progress.outputs)


class Client:
    def __init__(self, socket: Path, folder: Path, channel: grpc.aio.Channel) -> None:
        self._socket = socket
        self._folder = folder
        self.channel = channel

    async def call(self, method: str, message: Any, build: str = "") -> bytes:
        metadata = (("buildkit-controlapi-buildid", build),)
        data = message if isinstance(message, bytes) else message.SerializeToString()
        return await self.channel.unary_unary(method)(data, metadata=metadata, timeout=TIMEOUT_SECONDS)

    async def build(
        self,
        side: SessionServices,
        options: Mapping[str, str] = {},
        exporters: Sequence[kit.Choice] = (),
        into: SolveOutcome | None = None,
    ) -> SolveOutcome:
        built, name = into or SolveOutcome(), secrets.token_hex(8)
        headers = {"X-Docker-Expose-Session-Uuid": name, "X-Docker-Expose-Session-Sharedkey": side.key}

        async def follow() -> None:
            async for data in self.channel.unary_stream(f"{CONTROL}Status")(kit.Named(name=name).SerializeToString()):
                built.progress.MergeFromString(data)
                if built.progress.outputs:
                    built.has_output.set()

        async def order() -> None:
            try:
                wanted = kit.Order(build=name, session=name, exporters=exporters)
                built.facts = dict(kit.Outcome.FromString(await self.call(f"{CONTROL}Solve", wanted)).facts)
            except grpc.aio.AioRpcError as error:
                built.failure = kit.Failure.FromString(details_of(error))

        async with upgraded(self._socket, "/session", headers) as wire, asyncio.TaskGroup() as group:
            serving = group.create_task(grpc_bridge.serve(wire, side.handlers(), self._folder))
            calls = [group.create_task(follow()), group.create_task(order())]
            farewell = kit.Farewell()
            try:
                await self.call(f"{BRIDGE}Solve", kit.Wish(frontend="dockerfile.v0", options=options), name)
            except grpc.aio.AioRpcError as error:
                farewell.failure = details_of(error)
            await self.call(f"{BRIDGE}Return", farewell, name)
            await asyncio.gather(*calls)
            serving.cancel()
        return built


def details_of(error: grpc.aio.AioRpcError) -> bytes:
    return dict(tuple(error.trailing_metadata()))["grpc-status-details-bin"]


@asynccontextmanager
async def upgraded(socket: Path, path: str, headers: Mapping[str, str] = {}) -> AsyncIterator[Wire]:
    reader, writer = await asyncio.open_unix_connection(str(socket))
    try:
        lines = [f"POST {path} HTTP/1.1", "Host: docker", "Connection: Upgrade", "Upgrade: h2c"]
        writer.write("\r\n".join([*lines, *(f"{name}: {value}" for name, value in headers.items()), "", ""]).encode())
        head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), TIMEOUT_SECONDS)
        assert head.startswith(b"HTTP/1.1 101 "), head
        yield Wire(reader, writer)
    finally:
        writer.close()


@asynccontextmanager
async def buildkit_client(socket: Path) -> AsyncIterator[Client]:
    async with AsyncExitStack() as kept:
        folder = Path(kept.enter_context(tempfile.TemporaryDirectory()))
        wire = await kept.enter_async_context(upgraded(socket, "/grpc"))
        channel, own = await kept.enter_async_context(grpc_bridge.open_bridged_channel(folder))
        splicing = asyncio.create_task(grpc_bridge.splice(wire, own))
        kept.push_async_callback(asyncio.wait, [splicing])
        kept.callback(splicing.cancel)
        yield Client(socket, folder, channel)
