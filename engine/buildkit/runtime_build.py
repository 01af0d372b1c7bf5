"""Run a build in the runtime, and serve its requests for files, secrets and credentials from the client's session."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, aclosing
from dataclasses import dataclass
from typing import Final

from pyswarm.engine.buildkit.file_listing import FileFilter
from pyswarm.engine.buildkit.filesync import RemoteDirectory, Send
from pyswarm.engine.buildkit.session import Session
from pyswarm.engine.concurrency import run_alongside
from pyswarm.engine.node import Node
from pyswarm.proto.errors import FailedPrecondition, Internal, NotFound, SwarmError, Unavailable
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import buildkit_pb2 as buildkit
from pyswarm.proto.v1 import local_pb2

_QUEUE_SIZE: Final = 4
_NETWORK_SECONDS: Final = 60.0

Archive = Callable[[], AsyncGenerator[bytes, None]]
_FollowUps = asyncio.Queue[pb.SessionQuery]


@dataclass(frozen=True)
class BuildInputs:
    """The sources of a build's files. `directories` and `ignored` (ignore patterns) are keyed by context name."""

    session: Session
    directories: Mapping[str, RemoteDirectory]
    ignored: Mapping[str, Sequence[str]]
    archive: Archive


class RuntimeBuild:
    """One call of BuildImage."""

    def __init__(self, node: Node, sources: BuildInputs) -> None:
        self._node = node
        self._sources = sources
        self._replies: asyncio.Queue[pb.SessionReply | None] = asyncio.Queue(_QUEUE_SIZE)
        self._follow_ups: dict[int, _FollowUps] = {}
        self._calls = ExitStack()

    async def build(
        self, request: pb.BuildRequest, on_output: Callable[[pb.BuildOutput], Awaitable[None]]
    ) -> pb.BuildResult:
        """Pass every output except session queries and the result to `on_output`."""
        with self._calls:
            self._calls.callback(self._end_input)
            call = self._node.builder.BuildImage(self._inputs(request))
            self._calls.callback(call.cancel)
            try:
                async with asyncio.TaskGroup() as group:
                    return await self._follow(aiter(call), on_output, group)
            except BaseExceptionGroup as failures:
                raise failures.exceptions[0] from None

    async def _follow(
        self,
        outputs: AsyncIterator[pb.BuildOutput],
        on_output: Callable[[pb.BuildOutput], Awaitable[None]],
        group: asyncio.TaskGroup,
    ) -> pb.BuildResult:
        pending: set[asyncio.Task[None]] = set()
        async for output in outputs:
            query = output.question
            if output.HasField("result"):
                for task in pending:
                    task.cancel()
                return output.result
            if not output.HasField("question"):
                await on_output(output)
            elif query.WhichOneof("kind") not in ("contents", "ssh_data"):
                self._follow_ups[query.number] = asyncio.Queue(_QUEUE_SIZE)
                pending.add(task := group.create_task(self._handle_query(query, self._follow_ups[query.number])))
                task.add_done_callback(pending.discard)
            elif query.number in self._follow_ups:
                await self._follow_ups[query.number].put(query)
        raise Internal("the build has ended without a result")

    async def _inputs(self, request: pb.BuildRequest) -> AsyncIterator[pb.BuildInput]:
        yield pb.BuildInput(request=request)
        while (reply := await self._replies.get()) is not None:
            yield pb.BuildInput(answer=reply)

    def _end_input(self) -> None:
        """End the input stream; otherwise gRPC would wait for the next input forever."""
        while not self._replies.empty():
            self._replies.get_nowait()
        self._replies.put_nowait(None)

    async def _handle_query(self, query: pb.SessionQuery, follow_ups: _FollowUps) -> None:
        async def send(reply: pb.SessionReply) -> None:
            reply.number = query.number
            await self._replies.put(reply)

        try:
            await self._dispatch(query, follow_ups, send)
        except SwarmError as error:
            await send(pb.SessionReply(error=str(error)))
        finally:
            del self._follow_ups[query.number]
            while not follow_ups.empty():
                follow_ups.get_nowait()

    async def _dispatch(self, query: pb.SessionQuery, follow_ups: _FollowUps, send: Send) -> None:
        async def requested_entries() -> Sequence[int]:
            return (await follow_ups.get()).contents.entries

        sources, session = self._sources, self._sources.session
        match query.WhichOneof("kind"):
            case "files":
                file_filter = FileFilter(sources.ignored[query.files.context], query.files.only)
                await sources.directories[query.files.context].forward(file_filter, send, requested_entries)
            case "archive":
                async with aclosing(sources.archive()) as chunks:
                    async for data in chunks:
                        await send(pb.SessionReply(data=data))
                await send(pb.SessionReply(is_last=True))
            case "secret":
                secret = await session.secret(query.secret)
                await send(pb.SessionReply(data=secret or b"", missing=secret is None))
            case "login":
                login = await session.login(query.login)
                await send(pb.SessionReply(login=login, missing=login is None))
            case "has_ssh":
                await send(pb.SessionReply(missing=not await session.has_agent(query.has_ssh)))
            case "ssh":
                await _forward_ssh_agent(session, query.ssh, follow_ups, send)
            case "network":
                await send(pb.SessionReply(network=await self._network()))
            case _:
                await send(pb.SessionReply(missing=True))

    async def _network(self) -> pb.BuildNetwork:
        call = self._node.local_networks.LendNetwork(local_pb2.LendNetworkRequest())
        self._calls.callback(call.cancel)
        try:
            async with asyncio.timeout(_NETWORK_SECONDS):
                return await anext(aiter(call))
        except (TimeoutError, StopAsyncIteration) as error:
            remedy = "See `pyswarm info`, or build with --network none or host."
            raise Unavailable("the worker did not provide a network for the build", remedy=remedy) from error


async def _forward_ssh_agent(session: Session, agent: str, follow_ups: _FollowUps, send: Send) -> None:
    method, metadata = "/moby.sshforward.v1.SSH/ForwardAgent", [("buildkit.ssh.id", agent)]
    step_disconnected = asyncio.Event()
    with session.stream(method, buildkit.BytesMessage, f"ssh agent {agent}", metadata) as stream:

        async def copy_from_agent() -> None:
            # No timeout: the step may be idle for any length of time.
            while (chunk := await stream.read(None)) is not None:
                await send(pb.SessionReply(data=chunk.data))

        async def copy_to_agent() -> None:
            while data := (await follow_ups.get()).ssh_data:
                await stream.write(buildkit.BytesMessage(data=data))
            step_disconnected.set()
            await stream.end_writing()

        try:
            await run_alongside(copy_from_agent(), copy_to_agent)
        except NotFound:
            await send(pb.SessionReply(missing=True))
            return
        except FailedPrecondition:
            # Clients end the stream with an error if the step disconnected first.
            if not step_disconnected.is_set():
                raise
        await send(pb.SessionReply(is_last=True))
