"""Client for the Relay service: streams to a task on any node, through a manager.

    async with connect_relay(settings) as relay, relay.execute("web.1", ExecConfig(args=["sh"], stdin=True)) as stream:
        await stream.write(b"ls\\n")
        async for output in stream.process_outputs():
            ...

This module prints nothing and touches no terminal. task_files.py builds on it for `cp`.
"""

import asyncio
from collections.abc import AsyncIterator, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Any, Final

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, connect
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common import previous_release
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.proto.errors import InvalidArgument, Reason, SwarmError, Unavailable
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2

MESSAGE_BYTES_MAX: Final = 256 * 1024
OPEN_SECONDS_MAX: Final = 60.0
"""Timeout for opening a stream. It matters only if a manager hangs: managers time out sooner, with a better error."""

_QUEUED_INPUTS_MAX: Final = 4
OPEN_METHOD: Final = "/pyswarm.v1.Relay/Open"


class StreamBroken(Unavailable):
    """A stream ended before its operation did. `cause` is the reason alone, without the task's name."""

    def __init__(self, task: pb.RelayedTask, cause: str, *, remedy: str = "") -> None:
        remedy = remedy or "Check the task with `pyswarm service ps`, and its node with `pyswarm node ls`."
        peer = f"task {describe_task(task)}" if task.name else f"node {task.node_name}"
        super().__init__(f"lost the connection to {peer}: {cause}", remedy=remedy)
        self.cause = cause


class RelayStream:
    """One open stream. Sending blocks while the task does not read, so send in a task of its own: see `sending`."""

    task: pb.RelayedTask
    """The task that the managers chose."""

    def __init__(self, channel: Any, request: pb.RelayRequest) -> None:
        self._channel = channel
        self._request = request
        self._inputs: asyncio.Queue[runtime_pb2.ExecInput | None] = asyncio.Queue(_QUEUED_INPUTS_MAX)
        self._call = service_stub(channel, pb, "Relay").Open(self._requests())
        self._responses: AsyncIterator[pb.RelayOutput] = aiter(self._call)

    @classmethod
    @asynccontextmanager
    async def open(cls, channel: Any, request: pb.RelayRequest) -> AsyncIterator["RelayStream"]:
        """Yield a stream over a gRPC channel once the task's agent has answered. Leaving the block cancels it."""
        stream = cls(channel, request)
        try:
            stream.task = await stream._first_response()
            yield stream
        finally:
            stream._close()

    async def send(self, message: runtime_pb2.ExecInput) -> None:
        """Send any input. Data must not exceed `MESSAGE_BYTES_MAX`; `write` takes any amount."""
        await self._inputs.put(message)

    async def write(self, data: bytes) -> None:
        for start in range(0, len(data), MESSAGE_BYTES_MAX):
            await self.send(runtime_pb2.ExecInput(data=data[start : start + MESSAGE_BYTES_MAX]))

    async def close_input(self) -> None:
        """Send end of file. Output continues."""
        await self.send(runtime_pb2.ExecInput(close=True))

    async def resize(self, *, rows: int, columns: int) -> None:
        await self.send(runtime_pb2.ExecInput(resize=runtime_pb2.TerminalSize(rows=rows, columns=columns)))

    async def outputs(self) -> AsyncIterator[pb.RelayOutput]:
        """Yield the responses until the operation is complete.

        Raises StreamBroken, or the node's own error if it refuses the operation before any output.
        """
        has_output = False
        try:
            async for response in self._responses:
                has_output = True
                yield response
        except SwarmError as error:
            if has_output or isinstance(error, Unavailable):
                raise StreamBroken(self.task, error.message, remedy=error.remedy) from error
            raise

    async def process_outputs(self) -> AsyncIterator[runtime_pb2.ExecOutput]:
        """For exec and attach: yield `pid`, `stdout`, `stderr`, and `end` unless detached. Raises like `outputs`."""
        async for response in self.outputs():
            yield response.output
            if response.output.HasField("end"):
                return
        if not self._request.exec.detach:
            raise StreamBroken(self.task, "it ended without an exit status")

    async def wait(self) -> None:
        """For operations without output: return when the operation is complete. Raises like `outputs`."""
        async for _ in self.outputs():
            pass

    def connect_to(self, port: int) -> AbstractAsyncContextManager["RelayStream"]:
        """For a port forward's control stream: open one TCP connection, through the same manager."""
        connection = pb.ForwardedConnection(forward_id=self.task.forward_id, port=port)
        return RelayStream.open(self._channel, pb.RelayRequest(connect=connection))

    async def _first_response(self) -> pb.RelayedTask:
        try:
            async with time_limit(OPEN_SECONDS_MAX):
                first = await anext(self._responses, None)
        except TimeoutError:
            first = None
        if first is None:
            raise Unavailable(
                "the manager did not open a stream to the task", remedy="Check `pyswarm raft status`, and try again."
            )
        return first.task

    async def _requests(self) -> AsyncIterator[pb.RelayInput]:
        yield pb.RelayInput(request=self._request)
        while (first := await self._inputs.get()) is not None:
            batch = [first]
            while not self._inputs.empty() and (queued := self._inputs.get_nowait()) is not None:
                batch.append(queued)
            for message in combine_data(batch):
                yield pb.RelayInput(input=message)

    def _close(self) -> None:
        self._call.cancel()
        # If the call has ended by itself, gRPC's task for its requests still waits for the next one.
        while not self._inputs.empty():
            self._inputs.get_nowait()
        self._inputs.put_nowait(None)


class RelayClient:
    """A `target` is a service, SERVICE.SLOT, or a task's name or id. Opening a stream raises the managers' errors."""

    def __init__(self, channel: Any, *, container: str = "") -> None:
        """`channel` is `ControlClient.channel`. `container` selects a container other than the task's main one."""
        self.channel = channel
        self._container = container

    def execute(self, target: str, config: runtime_pb2.ExecConfig) -> AbstractAsyncContextManager[RelayStream]:
        return self.open(pb.RelayRequest(target=target, exec=config))

    def attach(self, target: str, config: runtime_pb2.AttachConfig) -> AbstractAsyncContextManager[RelayStream]:
        return self.open(pb.RelayRequest(target=target, attach=config))

    def forward(self, target: str, ports: list[int]) -> AbstractAsyncContextManager[RelayStream]:
        """Open a port forward's control stream, whose `wait` raises when the task ends."""
        return self.open(pb.RelayRequest(target=target, forward=pb.PortForward(ports=ports)))

    def open(self, request: pb.RelayRequest) -> AbstractAsyncContextManager[RelayStream]:
        request.container = request.container or self._container
        open_on = partial(RelayStream.open, request=request)
        # A context's channel chooses among several managers.
        open_stream = getattr(self.channel, "open_stream", None)
        return open_on(self.channel) if open_stream is None else open_stream(OPEN_METHOD, open_on)

    async def top(self, target: str) -> pb.TopTaskResponse:
        stub = service_stub(self.channel, pb, "Relay")
        response: pb.TopTaskResponse = await stub.ListProcesses(
            pb.TopTaskRequest(target=target, container=self._container), timeout=CALL_TIMEOUT_SECONDS
        )
        return response


@asynccontextmanager
async def connect_relay(settings: Settings, *, container: str = "") -> AsyncIterator[RelayClient]:
    """Yield a client. With a context it connects to a follower if possible, to keep stream traffic off the leader."""
    async with connect(settings) as control:
        if settings.context is not None and (await control.info()).is_leader:
            await control.channel.switch_manager()
        yield RelayClient(control.channel, container=container)


@asynccontextmanager
async def sending(sender: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    """Run `sender` while the block reads a stream's output. Raises the first error of either, not a group."""
    try:
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(sender)
            yield
            task.cancel()
    except ExceptionGroup as failures:
        raise failures.exceptions[0] from failures


def describe_task(task: pb.RelayedTask) -> str:
    name = f"{task.name}/{task.container}" if task.container else task.name
    return f"{name} on node {task.node_name}"


def is_service_target(target: str, task: pb.RelayedTask) -> bool:
    """Whether `target` named the task's service, and so left the choice of the task to the managers."""
    return target == task.service_name or task.service_id.startswith(target)


@asynccontextmanager
async def execute_with_hang_up(
    relay: RelayClient, target: str, config: runtime_pb2.ExecConfig
) -> AsyncIterator[RelayStream]:
    """Like `RelayClient.execute`, but a terminal gets SIGHUP as soon as the stream is lost. Changes `config`."""
    config.hangs_up = config.tty and config.stdin
    async with AsyncExitStack() as stack:
        try:
            stream = await stack.enter_async_context(relay.execute(target, config))
        except InvalidArgument as error:
            is_manager_older = previous_release.MANAGERS_LACK_HANG_UP and error.reason is Reason.UNKNOWN_FIELD
            if not (config.hangs_up and is_manager_older):
                raise
            config.hangs_up = False
            stream = await stack.enter_async_context(relay.execute(target, config))
        yield stream


def combine_data(inputs: list[runtime_pb2.ExecInput]) -> Iterator[runtime_pb2.ExecInput]:
    """Merge adjacent data messages up to `MESSAGE_BYTES_MAX`: a manager's load depends mostly on their number."""
    pending = b""
    for message in inputs:
        data = message.data
        if pending and (not data or len(pending) + len(data) > MESSAGE_BYTES_MAX):
            yield runtime_pb2.ExecInput(data=pending)
            pending = b""
        if data:
            pending += data
        else:
            yield message
    if pending:
        yield runtime_pb2.ExecInput(data=pending)
