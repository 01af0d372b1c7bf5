"""Run a build, and serve its requests for local files, secrets and SSH agents."""

import asyncio
import hashlib
import io
import os
import stat
import sys
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, cast

from pyswarm.cli.client.builds.ssh_agent import Agent, converse
from pyswarm.cli.client.local.local_socket import is_served
from pyswarm.cli.client.local.runtime import CHUNK_BYTES, runtime_channel
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.dockerfile.patterns import walk
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.proto.errors import FailedPrecondition, Internal, SwarmError, Unavailable
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import local_pb2, runtime_pb2

if TYPE_CHECKING:
    from pyswarm.proto.v1 import build_pb2_grpc, local_pb2_grpc

_ENTRIES_PER_MESSAGE = 2000
_QUEUE_SIZE = 8
_NETWORK_TIMEOUT_SECONDS = 60.0
_OPEN_FLAGS = os.O_RDONLY | sum(getattr(os, name, 0) for name in ("O_NOFOLLOW", "O_NONBLOCK", "O_BINARY"))
"""Windows lacks the first two, and only Windows has the third."""

StartCall = Callable[[AsyncIterator[pb.BuildInput]], AsyncIterable[pb.BuildOutput]]


@dataclass(frozen=True)
class Directory:
    """A build context; `ignored` are the patterns of its ignore file.

    `listing` returns the entries that match some patterns. Without it, they are read from the disk, and
    `selects` may leave paths out. `generated` has the contents of listed files that are not on the disk.
    """

    path: Path
    ignored: Sequence[str] = ()
    listing: Callable[[Sequence[str]], Sequence[pb.ContextEntry]] | None = None
    selects: Callable[[str], bool] | None = None
    generated: Mapping[bytes, bytes] = field(default_factory=dict)


@dataclass(frozen=True)
class Offered:
    """The inputs that a build may request.

    `archive` holds the first bytes of the main context's tar and a stream with the rest. `network` is the network for
    the build steps, or "" for the bridge. `find_login` returns the user's login to a registry; otherwise the node's own
    is used.
    """

    directories: Mapping[str, Directory] = field(default_factory=dict)
    archive: tuple[bytes, BinaryIO] | None = None
    secrets: Mapping[str, bytes] = field(default_factory=dict)
    agents: Mapping[str, Agent] = field(default_factory=dict)
    network: str = ""
    find_login: Callable[[str], Awaitable[runtime_pb2.RegistryLogin | None]] | None = None


def builder_of(channel: Any) -> "build_pb2_grpc.BuilderAsyncStub":
    return cast("build_pb2_grpc.BuilderAsyncStub", service_stub(channel, pb, "Builder"))


async def build_image(
    settings: Settings, request: pb.BuildRequest, offered: Offered, hear: Callable[[pb.BuildOutput], None]
) -> pb.BuildResult:
    """Run a build on this node, passing its progress messages to the callback `hear`. The call has no deadline."""
    async with runtime_channel(settings, starts=True) as channel, AsyncExitStack() as exit_stack:
        lend_network = partial(_lend_network, settings, offered.network, exit_stack)
        return await serve_build(builder_of(channel).BuildImage, request, offered, hear, lend_network=lend_network)


async def serve_build(
    start_call: StartCall,
    request: pb.BuildRequest,
    offered: Offered,
    on_output: Callable[[pb.BuildOutput], None],
    *,
    lend_network: Callable[[], Awaitable[pb.BuildNetwork]] | None = None,
) -> pb.BuildResult:
    """Run a build over any transport. Without `lend_network`, the transport must answer the query for a network."""
    responder = _Responder(offered, lend_network)
    try:
        return await _follow(start_call(responder.inputs(request)), responder, on_output)
    except ExceptionGroup as failures:
        raise failures.exceptions[0] from None
    finally:
        responder.end()


async def _follow(
    outputs: AsyncIterable[pb.BuildOutput], responder: "_Responder", on_output: Callable[[pb.BuildOutput], None]
) -> pb.BuildResult:
    result = None
    pending: set[asyncio.Task[None]] = set()
    async with asyncio.TaskGroup() as tasks:
        async for output in outputs:
            if output.HasField("result"):
                result = output.result
            elif not output.HasField("question"):
                on_output(output)
            elif output.question.WhichOneof("kind") in ("contents", "ssh_data"):
                await responder.forward(output.question)
            else:
                task = tasks.create_task(responder.answer(output.question, responder.register(output.question)))
                pending.add(task)
                task.add_done_callback(pending.discard)
        for task in pending:
            task.cancel()
    if result is None:
        raise Internal("the build has ended without a result")
    return result


class _Responder:
    def __init__(self, offered: Offered, lend_network: Callable[[], Awaitable[pb.BuildNetwork]] | None) -> None:
        self._offered = offered
        self._lend_network = lend_network
        self._answers: asyncio.Queue[pb.SessionReply | None] = asyncio.Queue(_QUEUE_SIZE)
        self._follow_ups: dict[int, asyncio.Queue[pb.SessionQuery]] = {}

    async def inputs(self, request: pb.BuildRequest) -> AsyncIterator[pb.BuildInput]:
        yield pb.BuildInput(request=request)
        while (answer := await self._answers.get()) is not None:
            yield pb.BuildInput(answer=answer)

    def end(self) -> None:
        """End the input stream; otherwise gRPC would wait for the next input forever."""
        while not self._answers.empty():
            self._answers.get_nowait()
        self._answers.put_nowait(None)

    def register(self, question: pb.SessionQuery) -> asyncio.Queue[pb.SessionQuery]:
        """Return the queue for follow-up queries with the same number."""
        self._follow_ups[question.number] = asyncio.Queue(_QUEUE_SIZE)
        return self._follow_ups[question.number]

    async def forward(self, question: pb.SessionQuery) -> None:
        if question.number in self._follow_ups:
            await self._follow_ups[question.number].put(question)

    async def answer(self, question: pb.SessionQuery, follow_ups: asyncio.Queue[pb.SessionQuery]) -> None:
        async def send(**answer: Any) -> None:
            await self._answers.put(pb.SessionReply(number=question.number, **answer))

        try:
            match question.WhichOneof("kind"):
                case "files":
                    await _send_files(
                        self._offered.directories[question.files.context], question.files.only, follow_ups, send
                    )
                case "archive" if self._offered.archive:
                    data, rest = self._offered.archive
                    while data:
                        await send(data=data)
                        data = rest.read(CHUNK_BYTES)
                    await send(is_last=True)
                case "secret" if question.secret in self._offered.secrets:
                    await send(data=self._offered.secrets[question.secret])
                case "ssh" if question.ssh in self._offered.agents:
                    await _relay_agent(self._offered.agents[question.ssh], follow_ups, send)
                case "network" if self._lend_network:
                    await send(network=await self._lend_network())
                case "login" if self._offered.find_login:
                    login = await self._offered.find_login(question.login)
                    await (send(missing=True) if login is None else send(login=login))
                case _:
                    await send(missing=True)
        except (SwarmError, OSError) as error:
            await send(error=str(error).encode(errors="backslashreplace").decode())
        finally:
            del self._follow_ups[question.number]
            while not follow_ups.empty():
                follow_ups.get_nowait()


async def _lend_network(settings: Settings, network: str, exit_stack: AsyncExitStack) -> pb.BuildNetwork:
    socket, remedy = settings.paths.worker_socket, "See `pyswarm info`, or build with --network none or host."
    if not is_served(socket):
        raise Unavailable("cannot provide a network for the build: this node's worker is not running", remedy=remedy)
    channel = await exit_stack.enter_async_context(open_unix_channel(socket))
    stub: local_pb2_grpc.LocalNetworksAsyncStub = service_stub(channel, local_pb2, "LocalNetworks")
    call = stub.LendNetwork(local_pb2.LendNetworkRequest(network=network))
    exit_stack.callback(call.cancel)
    try:
        async with time_limit(_NETWORK_TIMEOUT_SECONDS):
            return await anext(aiter(call))
    except (TimeoutError, StopAsyncIteration) as error:
        raise Unavailable("the worker did not provide a network for the build", remedy=remedy) from error


async def _send_files(
    directory: Directory, only: Sequence[str], follow_ups: asyncio.Queue[pb.SessionQuery], send: Callable[..., Any]
) -> None:
    entries = directory.listing(only) if directory.listing else list(list_entries(directory, only))
    for start in range(0, len(entries) + 1, _ENTRIES_PER_MESSAGE):
        await send(
            entries=entries[start : start + _ENTRIES_PER_MESSAGE], is_last=start + _ENTRIES_PER_MESSAGE > len(entries)
        )
    for number in (await follow_ups.get()).contents.entries:
        path, expected = directory.path / os.fsdecode(entries[number].path), entries[number].sha256
        digest, content = hashlib.sha256(), directory.generated.get(entries[number].path)
        with open_context_file(path) if content is None else io.BytesIO(content) as file:
            while data := file.read(CHUNK_BYTES):
                if expected:
                    digest.update(data)
                await send(entry=number, data=data)
        if expected and digest.digest() != expected:
            raise FailedPrecondition(f"{path} changed while it was being sent", remedy="Run the command again.")
    await send(is_last=True)


def open_context_file(path: Path | str) -> BinaryIO:
    """Open a listed file, which may have been replaced by a symlink or a FIFO since. Raises OSError."""
    return os.fdopen(os.open(path, _OPEN_FLAGS), "rb", buffering=0)


def list_entries(directory: Directory, only: Sequence[str]) -> Iterator[pb.ContextEntry]:
    """Yield the entries that are not ignored and match `only`, parents first. Raises OSError, InvalidArgument."""
    top = str(directory.path)
    for path in walk(partial(_children, top, directory.selects), without=directory.ignored, only=only):
        yield context_entry(top, path, os.lstat(f"{top}/{path}"))


def context_entry(top: str, path: str, status: os.stat_result) -> pb.ContextEntry:
    """Describe the file at `path` below the directory `top`. Raises OSError."""
    link = os.readlink(f"{top}/{path}") if stat.S_ISLNK(status.st_mode) else ""
    return pb.ContextEntry(
        path=os.fsencode(path),
        mode=context_mode(status),
        size=status.st_size if stat.S_ISREG(status.st_mode) else 0,
        modified_ns=status.st_mtime_ns,
        link=os.fsencode(link.replace("\\", "/") if sys.platform == "win32" else link),
        stamp=context_stamp(status),
    )


def context_mode(status: os.stat_result) -> int:
    """Windows has no permission bits. As with Docker, its files are executable and only the owner may write."""
    return status.st_mode & ~0o022 | 0o111 if sys.platform == "win32" else status.st_mode


def context_stamp(status: os.stat_result) -> int:
    """Return a number that changes even if a file is rewritten or replaced with its old size and modification time."""
    return (status.st_ctime_ns + status.st_ino) % 2**63


def _children(top: str, selects: Callable[[str], bool] | None, directory: str) -> list[tuple[str, bool]]:
    with os.scandir(f"{top}/{directory}") as entries:
        selected = (e for e in entries if selects is None or selects(f"{directory}/{e.name}" if directory else e.name))
        return sorted((entry.name, entry.is_dir(follow_symlinks=False)) for entry in selected)


async def _relay_agent(agent: Agent, follow_ups: asyncio.Queue[pb.SessionQuery], send: Callable[..., Any]) -> None:
    async def receive() -> bytes:
        return (await follow_ups.get()).ssh_data

    await converse(agent, receive, lambda data: send(data=data))
    await send(is_last=True)
