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
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.engine.buildkit import grpc_bridge
from pyswarm.engine.buildkit.file_listing import go_mode
from pyswarm.engine.http.wire import Wire
from pyswarm.proto.v1 import buildkit_pb2 as buildkit

CONTROL, BRIDGE = "/moby.buildkit.v1.Control/", "/moby.buildkit.v1.frontend.LLBBridge/"
Packet = buildkit.Packet


@dataclass
class SessionServices:
    """The services that the session offers. Directories are always listed in full; a content of None is a directory."""

    directories: dict[str, Mapping[str, bytes | None]]
    secrets: Mapping[str, bytes] = field(default_factory=dict)
    upload: bytes = b""
    tamper: Callable[[str, buildkit.Packet], buildkit.Packet] = lambda _, packet: packet
    request_metadata: list[list[tuple[str, str]]] = field(default_factory=list)
    sent: list[str] = field(default_factory=list)
    received: dict[bytes, bytes] = field(default_factory=dict)
    key: str = field(default_factory=lambda: secrets.token_hex(8))

    def handlers(self) -> list[grpc.GenericRpcHandler]:
        def stream_handler(method: Any, kind: Any) -> Any:
            return grpc.stream_stream_rpc_method_handler(method, kind.FromString, kind.SerializeToString)

        secret = grpc.unary_unary_rpc_method_handler(
            self._secret, buildkit.GetSecretRequest.FromString, buildkit.GetSecretResponse.SerializeToString
        )
        services = {
            "moby.filesync.v1.FileSync": {"DiffCopy": stream_handler(self._send_files, Packet)},
            "moby.filesync.v1.FileSend": {"DiffCopy": stream_handler(self._receive_files, Packet)},
            "moby.upload.v1.Upload": {"Pull": stream_handler(self._pull, buildkit.BytesMessage)},
            "moby.buildkit.secrets.v1.Secrets": {"GetSecret": secret},
        }
        return [grpc.method_handlers_generic_handler(name, methods) for name, methods in services.items()]

    async def _secret(self, request: buildkit.GetSecretRequest, context: Any) -> buildkit.GetSecretResponse:
        if request.ID not in self.secrets:
            await context.abort(grpc.StatusCode.NOT_FOUND, "no such secret")
        return buildkit.GetSecretResponse(data=self.secrets[request.ID])

    async def _pull(self, _: object, context: Any) -> None:
        await context.write(buildkit.BytesMessage(data=self.upload))

    async def _send_files(self, _: object, context: Any) -> None:
        self.request_metadata.append([(name, value) for name, value in context.invocation_metadata()])
        directory = dict(self.request_metadata[-1])["dir-name"]
        files = list(self.directories[directory].items())

        async def write(**fields: Any) -> None:
            await context.write(self.tamper(directory, Packet(**fields)))

        for path, text in files:
            mode = go_mode(stat.S_IFDIR | 0o755 if text is None else stat.S_IFREG | 0o644)
            await write(stat=buildkit.Stat(path=path.encode(), mode=mode, size=len(text or b"")))
        await write()
        while (packet := await context.read()) and packet.type == Packet.PACKET_REQ:
            path, text = files[packet.ID]
            self.sent.append(path)
            for start in range(0, len(text or b""), 1 << 15):
                await write(type=Packet.PACKET_DATA, ID=packet.ID, data=text[start : start + (1 << 15)])
            await write(type=Packet.PACKET_DATA, ID=packet.ID)
        await write(type=Packet.PACKET_FIN)

    async def _receive_files(self, _: object, context: Any) -> None:
        files = []
        while (packet := await context.read()).HasField("stat"):
            files.append(packet.stat)
        for index, file in enumerate(files):
            self.received[file.path] = file.linkname
            if file.size:
                await context.write(Packet(type=Packet.PACKET_REQ, ID=index))
                while data := (await context.read()).data:
                    self.received[file.path] += data
        await context.write(Packet(type=Packet.PACKET_FIN))
        await context.read()


@dataclass
class SolveOutcome:
    progress: buildkit.StatusResponse = field(default_factory=buildkit.StatusResponse)
    exporter_response: Mapping[str, str] = field(default_factory=dict)
    failure: buildkit.Status | None = None
    has_output: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def log_output(self) -> bytes:
        return b"".join(each.msg for each in self.progress.logs)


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
        services: SessionServices,
        options: Mapping[str, str] = {},
        exporters: Sequence[buildkit.Exporter] = (),
        into: SolveOutcome | None = None,
    ) -> SolveOutcome:
        built, name = into or SolveOutcome(), secrets.token_hex(8)
        headers = {"X-Docker-Expose-Session-Uuid": name, "X-Docker-Expose-Session-Sharedkey": services.key}

        async def follow() -> None:
            async for data in self.channel.unary_stream(f"{CONTROL}Status")(
                buildkit.StatusRequest(Ref=name).SerializeToString()
            ):
                built.progress.MergeFromString(data)
                if built.progress.logs:
                    built.has_output.set()

        async def solve() -> None:
            try:
                request = buildkit.SolveRequest(Ref=name, Session=name, Exporters=exporters)
                built.exporter_response = dict(
                    buildkit.SolveResponse.FromString(await self.call(f"{CONTROL}Solve", request)).ExporterResponse
                )
            except grpc.aio.AioRpcError as error:
                built.failure = buildkit.Status.FromString(details_of(error))

        async with upgraded(self._socket, "/session", headers) as wire, asyncio.TaskGroup() as group:
            serving = group.create_task(grpc_bridge.serve(wire, services.handlers(), self._folder))
            calls = [group.create_task(follow()), group.create_task(solve())]
            return_request = buildkit.ReturnRequest()
            try:
                await self.call(
                    f"{BRIDGE}Solve", buildkit.GatewaySolveRequest(Frontend="dockerfile.v0", FrontendOpt=options), name
                )
            except grpc.aio.AioRpcError as error:
                return_request.error = details_of(error)
            await self.call(f"{BRIDGE}Return", return_request, name)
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
    async with AsyncExitStack() as exit_stack:
        folder = Path(exit_stack.enter_context(tempfile.TemporaryDirectory()))
        wire = await exit_stack.enter_async_context(upgraded(socket, "/grpc"))
        channel, local_socket = await exit_stack.enter_async_context(grpc_bridge.open_bridged_channel(folder))
        splicing = asyncio.create_task(grpc_bridge.splice(wire, local_socket))
        exit_stack.push_async_callback(asyncio.wait, [splicing])
        exit_stack.callback(splicing.cancel)
        yield Client(socket, folder, channel)
