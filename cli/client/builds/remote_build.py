"""Build or load images on a node that the managers choose, through the relay. The results are cluster images.

    builder = RemoteBuilder(settings, client)
    built = await builder.build(request, offered, on_output, registries={"docker.io"}, stack="shop")
    built.images[0].reference  # NAME:TAG@DIGEST, which services can use at once

`build.py` answers the build's queries for files and secrets. This module prints nothing.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Container, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, BinaryIO

from pyswarm.cli.client.builds.build import Offered, serve_build
from pyswarm.cli.client.builds.registry_logins import find_callers_login
from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient
from pyswarm.cli.client.relay import MESSAGE_BYTES_MAX, OPEN_METHOD, OPEN_SECONDS_MAX, sending
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import (
    FailedPrecondition,
    Reason,
    ResourceExhausted,
    Unavailable,
)
from pyswarm.proto.model.logins import ANONYMOUS
from pyswarm.proto.v1 import build_pb2, layers_pb2, runtime_pb2
from pyswarm.proto.v1 import relay_pb2 as pb


@dataclass(frozen=True)
class RemoteBuildResult:
    """`images` has one entry for each of the request's tags."""

    result: build_pb2.BuildResult
    images: Sequence[layers_pb2.ClusterImageStatus]
    node_name: str


class RemoteBuilder:
    """Its methods may run concurrently. They raise SwarmError, and store nothing if the connection breaks."""

    def __init__(self, settings: Settings, client: ControlClient) -> None:
        self._settings = settings
        self._client = client
        self._has_chosen_manager = False

    async def build(
        self,
        request: build_pb2.BuildRequest,
        offered: Offered,
        on_output: Callable[[build_pb2.BuildOutput], None],
        *,
        registries: Container[str] = (),
        stack: str = "",
        inputs_digest: str = "",
    ) -> RemoteBuildResult:
        """Return once services can use the image. Without a `stack`, the managers derive it from the first tag.

        The node gets the user's logins only to `registries`. A build that runs out of disk space is repeated once, on
        another node if there is one.
        """
        build = pb.RemoteBuild(request=request, stack=stack, inputs_digest=inputs_digest)
        while True:
            async with await self._open(pb.RelayRequest(build=build)) as stream:
                session = _BuildSession(self._settings, stream, on_output, registries)
                try:
                    async with sending(session.send_replies()):
                        result = await serve_build(session.start, request, offered, on_output)
                    return RemoteBuildResult(result, stream.stored_images(), stream.node_name)
                except ResourceExhausted as error:
                    # A context that is a stream cannot be read again.
                    if error.reason != Reason.DISK_FULL or build.full_node_id or offered.archive or not stream.node_id:
                        raise
                    build.full_node_id = stream.node_id
                    on_output(build_pb2.BuildOutput(warning=f"{stream.node_name} ran out of disk space; trying again"))

    async def load(self, archive: BinaryIO) -> Sequence[layers_pb2.ClusterImageStatus]:
        """Store every named image of an archive, or none of them."""

        async def upload(stream: _NodeStream) -> None:
            while data := await asyncio.to_thread(archive.read, MESSAGE_BYTES_MAX):
                await stream.send(pb.RelayInput(input=runtime_pb2.ExecInput(data=data)))
            await stream.send(pb.RelayInput(input=runtime_pb2.ExecInput(close=True)))

        async with await self._open(pb.RelayRequest(load=pb.RemoteLoad())) as stream:
            async with sending(upload(stream)):
                async for _ in stream.build_outputs():
                    pass
            return stream.stored_images()

    async def _open(self, request: pb.RelayRequest) -> AbstractAsyncContextManager["_NodeStream"]:
        channel, open_on = self._client.channel, partial(_NodeStream.open, request=request)
        if self._settings.context is None:
            return open_on(channel)
        if not self._has_chosen_manager:
            self._has_chosen_manager = True
            # A follower may spend five times as much of its CPU on relaying as the leader.
            if (await self._client.info()).is_leader:
                await channel.switch_manager()
        stream: AbstractAsyncContextManager[_NodeStream] = channel.open_stream(OPEN_METHOD, open_on)
        return stream


async def list_cluster_images(client: ControlClient, name: str = "") -> Sequence[layers_pb2.ClusterImageStatus]:
    """Return the current and former images of a name, or all that the caller sees."""
    stub, request = _images_stub(client), layers_pb2.ListClusterImagesRequest(name=name)
    return tuple((await stub.ListClusterImages(request, timeout=CALL_TIMEOUT_SECONDS)).images)


async def remove_stack_images(
    client: ControlClient, stack: str, *, only: Callable[[str], bool] | None = None
) -> list[str]:
    """Remove a stack's images that no service runs any more, and return their names. `only` selects them by name."""
    removed = []
    names = {image.reference.partition("@")[0] for image in await list_cluster_images(client) if image.stack == stack}
    for name in sorted(filter(only, names)):
        try:
            request = layers_pb2.RemoveClusterImageRequest(name=name)
            await _images_stub(client).RemoveClusterImage(request, timeout=CALL_TIMEOUT_SECONDS)
        except FailedPrecondition:
            continue  # a service of another stack runs it
        removed.append(name)
    return removed


def _images_stub(client: ControlClient) -> Any:
    return service_stub(client.channel, layers_pb2, "ClusterImages")


class _BuildSession:
    """Presents a relayed stream to `serve_build` as a call of Builder.BuildImage, and answers the login queries."""

    def __init__(
        self,
        settings: Settings,
        stream: "_NodeStream",
        on_output: Callable[[build_pb2.BuildOutput], None],
        registries: Container[str],
    ) -> None:
        self._registries = registries
        self._settings = settings
        self._stream = stream
        self._on_output = on_output
        self._inputs: asyncio.Future[AsyncIterator[build_pb2.BuildInput]] = asyncio.get_running_loop().create_future()
        self._secret_queries: set[int] = set()

    async def start(self, inputs: AsyncIterator[build_pb2.BuildInput]) -> AsyncIterator[build_pb2.BuildOutput]:
        self._inputs.set_result(inputs)
        async for output in self._stream.build_outputs():
            query = output.question
            if query.HasField("login"):
                await self._send(await self._login_reply(query))
                continue
            if query.HasField("secret"):
                self._secret_queries.add(query.number)
            yield output

    async def send_replies(self) -> None:
        async for message in await self._inputs:
            if message.HasField("answer"):
                # The builder takes only one reply for a secret.
                is_whole = message.answer.number in self._secret_queries
                for reply in [message.answer] if is_whole else split_reply(message.answer):
                    await self._send(reply)

    async def _send(self, reply: build_pb2.SessionReply) -> None:
        await self._stream.send(pb.RelayInput(replies=pb.SessionReplies(replies=[reply])))

    async def _login_reply(self, query: build_pb2.SessionQuery) -> build_pb2.SessionReply:
        login = await find_callers_login(
            self._settings, query.login, warn=lambda message: self._on_output(build_pb2.BuildOutput(warning=message))
        )
        if login != ANONYMOUS and query.login not in self._registries:
            login = ANONYMOUS
            warning = (
                f"your login to {query.login} was not sent to the build node, because no local Dockerfile names an "
                "image there. If the build needs it, name that image as a context: `NAME=docker-image://IMAGE` in "
                "--build-context or additional_contexts."
            )
            self._on_output(build_pb2.BuildOutput(warning=warning))
        if login == ANONYMOUS:
            return build_pb2.SessionReply(number=query.number, missing=True)
        return build_pb2.SessionReply(number=query.number, login=to_message(login, runtime_pb2.RegistryLogin))


def split_reply(reply: build_pb2.SessionReply) -> Iterator[build_pb2.SessionReply]:
    """Halve a reply's data or entries until the parts fit into relayed messages."""
    if len(reply.data) > MESSAGE_BYTES_MAX:
        field = "data"
    elif len(reply.entries) > 1 and reply.ByteSize() > MESSAGE_BYTES_MAX:
        field = "entries"
    else:
        yield reply
        return
    items = getattr(reply, field)
    for part, is_last in ((items[: len(items) // 2], False), (items[len(items) // 2 :], reply.is_last)):
        yield from split_reply(
            build_pb2.SessionReply(number=reply.number, entry=reply.entry, is_last=is_last, **{field: part})
        )


class _NodeStream:
    """One call of Relay.Open for a build or load."""

    def __init__(self, channel: Any, request: pb.RelayRequest) -> None:
        self.node_id = self.node_name = ""
        self._request = request
        self._stored: Sequence[layers_pb2.ClusterImageStatus] | None = None
        self._inputs: deque[pb.RelayInput] = deque()
        self._queued_bytes = 0
        self._is_closed = False
        self._has_inputs = asyncio.Event()
        self._has_room = asyncio.Event()
        self._call = service_stub(channel, pb, "Relay").Open(self._requests())
        self._responses: AsyncIterator[pb.RelayOutput] = aiter(self._call)

    @classmethod
    @asynccontextmanager
    async def open(cls, channel: Any, request: pb.RelayRequest) -> AsyncIterator["_NodeStream"]:
        stream = cls(channel, request)
        try:
            task = (await stream._first_response()).task
            stream.node_id, stream.node_name = task.node_id, task.node_name
            yield stream
        finally:
            stream._call.cancel()
            stream._is_closed = True
            stream._has_inputs.set()

    async def send(self, message: pb.RelayInput) -> None:
        while self._queued_bytes >= MESSAGE_BYTES_MAX:
            self._has_room.clear()
            await self._has_room.wait()
        self._inputs.append(message)
        self._queued_bytes += message.ByteSize()
        self._has_inputs.set()

    async def build_outputs(self) -> AsyncIterator[build_pb2.BuildOutput]:
        async for response in self._responses:
            if response.HasField("stored"):
                self._stored = tuple(response.stored.images)
            for output in response.build.outputs:
                yield output

    def stored_images(self) -> Sequence[layers_pb2.ClusterImageStatus]:
        if self._stored is None:
            raise Unavailable(f"node {self.node_name} did not report a stored image", remedy="Try again.")
        return self._stored

    async def _first_response(self) -> pb.RelayOutput:
        try:
            async with time_limit(OPEN_SECONDS_MAX):
                return await anext(self._responses)
        except (TimeoutError, StopAsyncIteration) as error:
            raise Unavailable(
                "the manager did not open a stream to a node", remedy="Check `pyswarm raft status`, and try again."
            ) from error

    async def _requests(self) -> AsyncIterator[pb.RelayInput]:
        yield pb.RelayInput(request=self._request)
        while not self._is_closed:
            if not self._inputs:
                self._has_inputs.clear()
                await self._has_inputs.wait()
                continue
            message = self._inputs.popleft()
            self._queued_bytes -= message.ByteSize()
            # `send` bounds the queue, so a batch stays far below the relay's limit.
            while message.HasField("replies") and self._inputs:
                self._queued_bytes -= self._inputs[0].ByteSize()
                message.MergeFrom(self._inputs.popleft())
            self._has_room.set()
            yield message
