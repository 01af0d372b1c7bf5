"""Serve the calls that stream a process's input and output: ExecContainer and AttachContainer."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing

import grpc

from pyswarm.agent_runtime.container.attach.attachment import Attachment
from pyswarm.agent_runtime.container.attach.restartable import RestartableAttachment
from pyswarm.agent_runtime.container.exec.launcher import CannotExecute, ExecLauncher, ExecProcess
from pyswarm.agent_runtime.container.exec.session import ExecSession
from pyswarm.agent_runtime.container.exec.streams import ExecStreams
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.prepare import Preparer
from pyswarm.agent_runtime.container.record import LOST_EXIT_CODE, ContainerRecord
from pyswarm.agent_runtime.container.spawner.client import SpawnerClient
from pyswarm.agent_runtime.container.stopping import ContainerStopper
from pyswarm.agent_runtime.kernel.process import exit_code
from pyswarm.common.concurrency.timeouts import wait_shielded
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1 import runtime_pb2 as pb

log = get_logger(__name__)

_KEPT_OUTPUT_BYTES = 500


class ProcessCalls:
    """`tasks` owns the exec sessions and the tasks that forward a client's input."""

    def __init__(
        self,
        inventory: Inventory,
        preparer: Preparer,
        spawner: SpawnerClient,
        stopping: ContainerStopper,
        tasks: asyncio.TaskGroup,
    ) -> None:
        self._inventory = inventory
        self._execs = ExecLauncher(preparer, spawner, inventory.open_for_exec, SYSTEM_ENTROPY)
        self._stopping = stopping
        self._tasks = tasks
        self._sessions: set[asyncio.Task[object]] = set()

    async def execute(self, inputs: AsyncIterator[pb.ExecInput]) -> AsyncGenerator[pb.ExecOutput]:
        config = (await anext(inputs, pb.ExecInput())).start
        async with aclosing(self._execute_once(config) if config.once else self._execute(config, inputs)) as outputs:
            async for output in outputs:
                yield output

    async def _execute_once(self, config: pb.ExecConfig) -> AsyncGenerator[pb.ExecOutput]:
        execs = self._inventory.entry(config.container).single_execs
        if config.id not in execs:
            execs[config.id] = task = self._tasks.create_task(self._result_of(config))
            self._sessions.add(task)
            task.add_done_callback(self._sessions.discard)
        tail, end = await wait_shielded(execs[config.id])
        yield pb.ExecOutput(stdout=tail)
        yield pb.ExecOutput(end=end)

    async def _result_of(self, config: pb.ExecConfig) -> tuple[bytes, pb.ExecEnd]:
        tail, output = b"", pb.ExecOutput()
        try:
            async for output in self._execute(config, None):
                tail = (tail + output.stdout + output.stderr)[-_KEPT_OUTPUT_BYTES:]
        except (SwarmError, OSError) as error:
            return tail, pb.ExecEnd(exit_code=LOST_EXIT_CODE, error=str(error))
        return tail, output.end

    async def _execute(
        self, config: pb.ExecConfig, inputs: AsyncIterator[pb.ExecInput] | None
    ) -> AsyncGenerator[pb.ExecOutput]:
        record = self._inventory.record(config.container)
        streams = ExecStreams(tty=config.tty, stdin=config.stdin and not config.detach)
        try:
            streams.resize(config.size.rows, config.size.columns)
            exec_process = await self._execs.start(config, streams)
        except CannotExecute as error:
            streams.close()
            yield pb.ExecOutput(end=pb.ExecEnd(exit_code=error.exit_code, error=error.reason))
            return
        except BaseException:
            streams.close()
            raise
        self._emit_exec_events(config, record, exec_process)
        session = ExecSession(
            exec_process, streams, self._tasks, timeout_seconds=config.timeout_seconds or None, hangs_up=config.hangs_up
        )
        self._sessions.add(session.task)
        session.task.add_done_callback(self._sessions.discard)
        feed_task = None if inputs is None else self._tasks.create_task(_feed(session, inputs))
        try:
            yield pb.ExecOutput(pid=exec_process.process.pid)
            if not config.detach:
                async for output in session.outputs():
                    yield output
        finally:
            if feed_task is not None:
                feed_task.cancel()
            session.abandon()

    def _emit_exec_events(self, config: pb.ExecConfig, record: ContainerRecord, exec_process: ExecProcess) -> None:
        events = self._inventory.events
        attributes = {"command": " ".join(config.args)} | ({"execID": config.id} if config.id else {})
        events.emit("exec_start", record, **attributes)

        def report_exit(ended: asyncio.Future[int | None]) -> None:
            if not ended.cancelled():
                status = ended.result()
                code = LOST_EXIT_CODE if status is None else exit_code(status)
                events.emit("exec_die", record, **attributes, exitCode=code)

        exec_process.ended.add_done_callback(report_exit)

    async def attach(self, inputs: AsyncIterator[pb.ExecInput]) -> AsyncGenerator[pb.ExecOutput]:
        config = (await anext(inputs, pb.ExecInput())).attach
        entry = self._inventory.entry(config.container)
        attachment_class = RestartableAttachment if entry.record.config.restartable else Attachment
        attachment = attachment_class(entry, config, self._stopping.kill, self._inventory.events)
        feed_task = self._tasks.create_task(_feed(attachment, inputs))
        try:
            async for output in attachment.outputs():
                yield output
        finally:
            feed_task.cancel()
            attachment.close()

    def close(self) -> None:
        """Detach from running exec processes; they keep running."""
        for session in self._sessions:
            session.cancel()


async def _feed(session: ExecSession | Attachment | RestartableAttachment, inputs: AsyncIterator[pb.ExecInput]) -> None:
    try:
        await session.feed(inputs)
    except (SwarmError, grpc.RpcError, OSError) as error:
        log.info("the input of a process ended early", error=error)
