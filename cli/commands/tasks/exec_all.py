"""`pyswarm service exec --all`: run a command in every task of a service, and prefix each line with its task."""

import asyncio
import shutil
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from tempfile import TemporaryFile
from typing import IO, Final, NamedTuple

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.relay import MESSAGE_BYTES_MAX, RelayClient, RelayStream, StreamBroken, connect_relay, sending
from pyswarm.cli.client.run import run
from pyswarm.cli.commands.containers.task_streams import EXIT_BROKEN_STREAM
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.records import TaskList
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.logs import LogStyle, log_lines, task_name, write_chunks
from pyswarm.common.printable import escape_line, escape_text
from pyswarm.common.rules.names.container_choice import check_container_name
from pyswarm.common.values.human import natural_key
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied, SwarmError
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1.runtime_pb2 import ExecConfig
from pyswarm.proto.v1.types_pb2 import LogLines

PARALLEL_MAX: Final = 8
LINE_BYTES_MAX: Final = 64 * 1024
"""Output that has no newline after this many bytes is printed as a line."""


class _Outcome(NamedTuple):
    """`problem` and `remedy` are empty if the status is 0."""

    task: str
    status: int
    problem: str = ""
    remedy: str = ""


def execute_in_all_tasks(settings: Settings, service: str, config: ExecConfig, *, container: str = "") -> int:
    """Return 125 if a task could not be reached, and otherwise the highest exit status."""
    with TemporaryFile() if config.stdin else nullcontext() as stdin:
        if stdin is not None:
            # Every task gets all of the input, including those that start after others have finished.
            shutil.copyfileobj(sys.stdin.buffer, stdin)
        outcomes = run(_execute_in_all(settings, service, container, config, stdin))
    failures = [outcome for outcome in outcomes if outcome.status]
    if not failures:
        return 0
    echo_stderr(f"Error: the command failed in {len(failures)} of {len(outcomes)} tasks:")
    for failure in failures:
        echo_stderr(escape_line(f"  {failure.task}: {failure.problem}"))
    remedies = dict.fromkeys(failure.remedy for failure in failures if failure.remedy)
    for remedy in remedies:
        echo_stderr(escape_text(remedy))
    return EXIT_BROKEN_STREAM if remedies else max(failure.status for failure in failures)


class LineSplitter:
    """Splits a stream into whole lines, so that the lines of different tasks do not mix."""

    def __init__(self) -> None:
        self._partial = b""

    def feed(self, data: bytes) -> list[bytes]:
        """Return blocks of complete lines, each without its last newline."""
        lines, newline, self._partial = (self._partial + data).rpartition(b"\n")
        return [*([lines] if newline else []), *(self.flush() if len(self._partial) > LINE_BYTES_MAX else [])]

    def flush(self) -> list[bytes]:
        partial, self._partial = self._partial, b""
        return [partial] if partial else []


async def _execute_in_all(
    settings: Settings, service_name: str, container: str, config: ExecConfig, stdin: IO[bytes] | None
) -> Sequence[_Outcome]:
    async with connect_relay(settings, container=container) as relay:
        control = ControlClient(relay.channel)
        service = await control.service(service_name)
        listing = await control.tasks(service_ids=[service.id])
        live = (task for task in listing.tasks if task.is_live and not task.is_prefetching)
        tasks = sorted(live, key=lambda task: natural_key(_label(task, listing)))
        if not tasks:
            raise FailedPrecondition(
                f"service {service.spec.name} has no running task",
                remedy=f"`pyswarm why {service.spec.name}` shows the reason.",
            )
        if container:
            templates = (revision.task_template for revision in listing.revisions.values())
            check_container_name(container, templates, f"service {service.spec.name}")
        settings.announce_context()
        slots = asyncio.Semaphore(PARALLEL_MAX)

        async def execute(task: Task) -> _Outcome:
            label = _label(task, listing)
            if task.state < TaskState.STARTING:
                remedy = f"`pyswarm why {service.spec.name}` shows why tasks are not running."
                return _Outcome(label, EXIT_BROKEN_STREAM, f"not reached: it is {task.state.name.lower()}", remedy)
            async with slots:
                return await _execute_in_one(relay, task.id, label, config, stdin)

        async with asyncio.TaskGroup() as group:
            executions = [group.create_task(execute(task)) for task in tasks]
    return [execution.result() for execution in executions]


async def _execute_in_one(
    relay: RelayClient, task_id: str, label: str, config: ExecConfig, stdin: IO[bytes] | None
) -> _Outcome:
    is_authorized = False
    try:
        async with relay.execute(task_id, config) as stream, sending(_send_file(stream, stdin)):
            is_authorized = True
            return await _print_output(stream, label)
    except StreamBroken as error:
        return _Outcome(label, EXIT_BROKEN_STREAM, f"lost the connection: {error.cause}", error.remedy)
    except SwarmError as error:
        if isinstance(error, PermissionDenied) and not is_authorized:
            raise  # a refusal by the managers applies to all tasks; a refusal by a node only to its own
        remedy = error.remedy or "Check the tasks with `pyswarm service ps`."
        return _Outcome(label, EXIT_BROKEN_STREAM, f"not reached: {error.message}", remedy)


async def _send_file(stream: RelayStream, file: IO[bytes] | None) -> None:
    if file is None:
        return
    # The tasks share the file, so each keeps its own offset.
    offset = file.seek(0)
    while data := file.read(MESSAGE_BYTES_MAX):
        offset += len(data)
        await stream.write(data)
        file.seek(offset)
    await stream.close_input()


async def _print_output(stream: RelayStream, label: str) -> _Outcome:
    splitters = {"stdout": LineSplitter(), "stderr": LineSplitter()}

    def write(name: str, blocks: list[bytes]) -> None:
        write_chunks((name, log_lines(LogLines(data=block), "", f"{label} | ", LogStyle())) for block in blocks)

    try:
        async for output in stream.process_outputs():
            kind = output.WhichOneof("kind")
            if kind in ("stdout", "stderr"):
                write(kind, splitters[kind].feed(output.stdout or output.stderr))
            elif status := output.end.exit_code:
                return _Outcome(label, status, output.end.error or f"exit status {status}")
    finally:
        for name, splitter in splitters.items():
            write(name, splitter.flush())
    return _Outcome(label, 0)


def _label(task: Task, listing: TaskList) -> str:
    """Return SERVICE.SLOT@NODE, which other commands accept as the task's name."""
    name = task_name(task, listing)
    return f"{name}@{listing.hostname(task.node_id)}" if task.node_id else name
