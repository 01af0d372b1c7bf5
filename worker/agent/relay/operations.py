"""Carry out a relayed request by calling the runtime. The manager has already authorized the caller.

The agent fills in the container id itself, and accepts only containers that belong to tasks. Standalone containers are
accessible only to root on the node.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, ExitStack, nullcontext
from typing import TYPE_CHECKING, Any, Final

import grpc.aio

from pyswarm.common.concurrency.dedicated_task import run_together
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, PermissionDenied, Unavailable
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2, runtime_pb2_grpc
from pyswarm.proto.v1.path_checks_pb2 import PathCheckQuery
from pyswarm.worker.agent.relay.connections import forward_connection
from pyswarm.worker.agent.relay.outbox import Outbox
from pyswarm.worker.agent.tasks.members import companion_id
from pyswarm.worker.network.datapath.path_check import check_paths

if TYPE_CHECKING:
    from pyswarm.worker.agent.relay.builds import ImageOperations

_FOREVER_SECONDS: Final = 10.0 * 365 * 86400
"""Stands for "no timeout", because a unary call without a deadline would get the default one."""

_HAS_PROCESS: Final = (runtime_pb2.CONTAINER_RUNNING, runtime_pb2.CONTAINER_PAUSED)

Inputs = AsyncIterator[pb.RelayInput]
ClientAttached = Callable[[str], AbstractContextManager[object]]
"""`Agent.client_attached`, which takes the id of a container."""


class Operations:
    """`open_stream` opens another relayed stream to the same manager, given the stream's id."""

    def __init__(
        self,
        runtime: grpc.aio.Channel,
        *,
        allows_privileged: bool,
        open_stream: Callable[[str], None],
        images: "Callable[[], ImageOperations] | None" = None,
        client_attached: ClientAttached = nullcontext,
    ) -> None:
        self._client_attached = client_attached
        self._runtime = runtime
        self._stub = runtime_pb2_grpc.RuntimeStub(runtime)
        self._allows_privileged = allows_privileged
        self._open_stream = open_stream
        self._images = images

    async def perform(self, request: pb.RelayRequest, inputs: Inputs, outbox: Outbox) -> None:
        """Return when the operation is complete. Raises SwarmError."""
        operation = request.WhichOneof("operation")
        if operation == "storage_query":
            from pyswarm.worker.agent.node_storage import answer_storage_query

            await outbox.put_data("data", await answer_storage_query(self._runtime, request.storage_query))
            return
        if operation == "path_check":
            report = await check_paths(PathCheckQuery.FromString(request.path_check))
            await outbox.put_data("data", report.SerializeToString())
            return
        if operation == "build" and self._images is not None:
            await self._images().build(request.build, inputs, outbox)
            return
        if operation == "load" and self._images is not None:
            await self._images().load(inputs, outbox)
            return
        if operation == "read_kept_files":
            await _copy_archive(self._stub.ReadKeptFiles(request.read_kept_files), outbox)
            return
        if operation == "remove_kept_files":
            await self._stub.RemoveKeptFiles(request.remove_kept_files, timeout=_FOREVER_SECONDS)
            return
        container = await self._running_container(request.target, request.container, attaches=operation == "attach")
        match operation:
            case "exec":
                self._check_policy(request.exec)
                request.exec.container, request.exec.once = container.id, False
                call = self._stub.ExecContainer(_exec_inputs(runtime_pb2.ExecInput(start=request.exec), inputs))
                await _copy_process_output(call, outbox, is_detached=request.exec.detach)
            case "attach":
                request.attach.container = container.id
                call = self._stub.AttachContainer(_exec_inputs(runtime_pb2.ExecInput(attach=request.attach), inputs))
                await _copy_process_output(
                    call, outbox, is_detached=False, while_attached=self._client_attached(container.id)
                )
            case "stat_file":
                request.stat_file.id = container.id
                await outbox.put(pb.RelayOutput(stat=await self._stub.StatFile(request.stat_file)))
            case "read_files":
                request.read_files.id = container.id
                await _copy_archive(self._stub.ReadFiles(request.read_files), outbox)
            case "write_files":
                request.write_files.id = container.id
                await self._write_files(request.write_files, inputs)
            case "pause":
                await self._stub.PauseContainer(runtime_pb2.ContainerId(id=container.id))
            case "unpause":
                await self._stub.UnpauseContainer(runtime_pb2.ContainerId(id=container.id))
            case "top":
                processes = await self._stub.TopContainer(runtime_pb2.ContainerId(id=container.id))
                await outbox.put(pb.RelayOutput(processes=processes))
            case "written_files":
                files = await self._stub.ListWrittenFiles(runtime_pb2.ListWrittenFilesRequest(task_id=request.target))
                await outbox.put_data("data", files.SerializeToString())
            case "forward":
                await self._serve_forward(container, inputs)
            case "connect":
                await forward_connection(container, request.connect.port, inputs, outbox)
            case _:
                raise FailedPrecondition(
                    "the task's node does not know this operation", remedy="Upgrade pyswarm on that node."
                )

    async def _running_container(self, task_id: str, companion: str, *, attaches: bool) -> runtime_pb2.Container:
        """Return the task's main container, or the companion of that name. A one-off task may await its client."""
        container_id = companion_id(task_id, companion) if companion else task_id
        try:
            container = await self._stub.GetContainer(runtime_pb2.ContainerId(id=container_id))
        except NotFound as error:
            raise _not_running(task_id, companion) from error
        if not task_id or container.config.labels.get("pyswarm.task") != task_id:
            raise PermissionDenied(
                f"container {task_id} is not a task, and only tasks can be reached through a manager",
                remedy="Run the command as root on the container's node.",
            )
        awaits_client = attaches and container.config.stdin_once and container.state == runtime_pb2.CREATED
        if container.state not in _HAS_PROCESS and not awaits_client:
            raise _not_running(task_id, companion)
        return container

    def _check_policy(self, config: runtime_pb2.ExecConfig) -> None:
        if config.privileged and not self._allows_privileged:
            raise PermissionDenied(
                "the task's node does not allow privileged processes in services",
                remedy="Leave out --privileged, or run `pyswarm container exec --privileged` as root on that node.",
            )

    async def _write_files(self, first: runtime_pb2.WriteFilesRequest, inputs: Inputs) -> None:
        is_truncated = False

        async def requests() -> AsyncIterator[runtime_pb2.WriteFilesRequest]:
            nonlocal is_truncated
            yield first
            async for message in inputs:
                if message.input.close:
                    return
                yield runtime_pb2.WriteFilesRequest(data=message.input.data)
            is_truncated = True
            # An exception makes gRPC cancel the call. Returning would make the runtime unpack the partial archive.
            raise _truncated_archive()

        try:
            await self._stub.WriteFiles(requests())
        except Unavailable as error:
            if is_truncated:
                raise _truncated_archive() from error
            raise

    async def _serve_forward(self, container: runtime_pb2.Container, inputs: Inputs) -> None:
        """Dial for each connection that the manager announces. Raises FailedPrecondition when the task ends."""

        async def dial_connections() -> None:
            async for message in inputs:
                self._open_stream(message.connection_id)

        async def wait_for_exit() -> None:
            await self._stub.WaitContainer(runtime_pb2.ContainerId(id=container.id), timeout=_FOREVER_SECONDS)
            name = container.config.labels.get("pyswarm.task.name", container.id)
            raise FailedPrecondition(f"task {name} has ended", remedy="Start the forward again to get another task.")

        await run_together(dial_connections, wait_for_exit)


async def _copy_archive(call: Any, outbox: Outbox) -> None:
    try:
        async for chunk in call:
            await outbox.put_data("data", chunk.data)
    finally:
        call.cancel()


async def _exec_inputs(first: runtime_pb2.ExecInput, inputs: Inputs) -> AsyncIterator[runtime_pb2.ExecInput]:
    yield first
    async for message in inputs:
        yield message.input


async def _copy_process_output(
    call: Any, outbox: Outbox, *, is_detached: bool, while_attached: AbstractContextManager[object] | None = None
) -> None:
    """Copy a process's output to the outbox. The exit status comes last, after both output streams have ended."""
    is_complete, attachment = False, ExitStack()
    try:
        async for output in call:
            kind = output.WhichOneof("kind")
            is_complete = is_detached or kind == "end"
            if kind == "attached" and while_attached is not None:
                attachment.enter_context(while_attached)
            if kind in ("stdout", "stderr"):
                await outbox.put_data(kind, getattr(output, kind))
            else:
                await outbox.put(pb.RelayOutput(output=output))
    except Unavailable as error:
        raise _no_exit_status(error.message) from error
    finally:
        call.cancel()
        attachment.close()
    if not is_complete:
        raise _no_exit_status("it ended the call")


def _no_exit_status(cause: str) -> Unavailable:
    return Unavailable(
        f"the runtime on the task's node gave no exit status: {cause}",
        remedy="The process may still be running. Check that before you run the command again.",
    )


def _not_running(task_id: str, companion: str) -> FailedPrecondition:
    subject = f"container {companion}" if companion else "the container"
    return FailedPrecondition(
        f"{subject} of task {task_id} is not running", remedy=f"`pyswarm why {task_id}` shows the task's state."
    )


def _truncated_archive() -> InvalidArgument:
    return InvalidArgument("the archive ended early, so nothing was written", remedy="Copy the files again.")
