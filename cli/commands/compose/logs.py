"""`pyswarm compose logs`: the stream of `service logs` for several services, with Compose's prefixes."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands.compose.selection import find_tasks, index_option, select, services_argument
from pyswarm.cli.commands.projects.options import group_options
from pyswarm.cli.commands.services.logs import read_logs, run_until_end, tail_option
from pyswarm.cli.commands.shared import echo_stderr, log_time_options, tail_count
from pyswarm.cli.flags.since import parse_since
from pyswarm.cli.projects.members import Member, members_of
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.cli.view.logs import prefixed_lines, write_chunks
from pyswarm.cli.view.services.project_containers import current_task, replica_name, replicas_of
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.dedicated_task import unwrapping_task_group
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.log_deduplication import chunks_of
from pyswarm.proto.errors import NotFound, Unavailable
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1.logs_pb2 import LogOptions

_POLL_SECONDS: Final = 2.0
_COLORS: Final = ("cyan", "yellow", "green", "magenta", "blue")


@click.command(cls=Command, help="Show the output of the project's containers.")
@click.option("-f", "--follow", is_flag=True, help="Follow log output, also of tasks that start later")
@tail_option
@log_time_options
@index_option
@click.option("--no-color", is_flag=True, help="Produce monochrome output")
@click.option("--no-log-prefix", is_flag=True, help="Do not print the container's name before each line")
@services_argument
@pass_settings
def logs(
    settings: Settings,
    follow: bool,
    tail: str,
    since: str,
    until: str,
    timestamps: bool,
    index: int,
    no_color: bool,
    no_log_prefix: bool,
    services: Sequence[str],
) -> None:
    if index and len(services) != 1:
        raise click.UsageError("--index requires one service to be selected")
    now, selection = SYSTEM_CLOCK.now(), select(group_options(), services)
    start, end = parse_since(since, now=now), parse_since(until, now=now)
    options = LogOptions(follow=follow, tail=tail_count(tail), since=start, until=end, in_pieces=True)
    has_color = sys.stdout.isatty() and not no_color and not os.environ.get("NO_COLOR")

    async def print_lines() -> None:
        async with connect(settings) as client:
            members, tasks = await find_tasks(client, selection)
            if not members:
                echo_stderr(f"Project {selection.stack} has no such service deployed.")
                return
            names = _LogNames(members, tasks, index=index, is_tail=options.tail >= 0, has_color=has_color)
            show, ids = partial(print_services, client, names, tasks), {member.row.service.id for member in members}
            if not options.follow:
                await show(list(ids), options)
                return
            async with unwrapping_task_group() as group:
                # A stream ends when one of its services is removed, so each has its own.
                for id in ids:
                    group.create_task(show([id], options))
                if not services:
                    async for row in _added_services(client, selection.stack):
                        names.members += members_of(selection.stack, [row])
                        group.create_task(show([row.service.id], LogOptions(follow=True, tail=-1, in_pieces=True)))

    async def print_services(
        client: ControlClient, names: _LogNames, tasks: TaskList, ids: Sequence[str], options: LogOptions
    ) -> None:
        async for message, known in read_logs(client, ids, [], tasks, options):
            if (prefix := names.prefix(message.task_id, message.container, known)) is not None:
                for chunk in chunks_of(message):
                    time = f"{rfc3339_micros(chunk.timestamp)} " if timestamps else ""
                    # Compose prints both streams to standard output.
                    write_chunks([("stdout", prefixed_lines(chunk.data, time if no_log_prefix else prefix + time))])

    run_until_end(print_lines, options)


async def _added_services(client: ControlClient, stack: str) -> AsyncIterator[ServiceRow]:
    """Yield the services that are added to the stack from now on, until it has none."""
    rows = await client.services(stack=stack)
    while rows:
        known = {row.service.id for row in rows}
        await asyncio.sleep(_POLL_SECONDS)
        with suppress(Unavailable):  # the log streams report an outage that lasts
            rows = await client.services(stack=stack)
        for row in (row for row in rows if row.service.id not in known):
            yield row


class _LogNames:
    """Decides which containers' lines are shown, and under which name."""

    def __init__(
        self, members: Sequence[Member], tasks: TaskList, *, index: int, is_tail: bool, has_color: bool
    ) -> None:
        self.members = list(members)
        self._has_color = has_color
        self._prefixes: dict[tuple[str, str], str | None] = {}
        self._colors: dict[str, str] = {}
        replicas = [replicas_of(tasks, member.row.service.id) for member in members]
        if index and index not in replicas[0]:
            raise NotFound(
                f'service "{members[0].key}" has no container #{index}', remedy="See `pyswarm compose ps -a`."
            )
        self._only_replica = replica_name(replicas[0][index][0], tasks) if index else ""
        histories = [(m.key, history) for m, of in zip(members, replicas, strict=True) for history in of.values()]
        self._hidden = {task.id for _, history in histories for task in _before_tail(history) if is_tail}
        self._width = max((len(f"{key}-{replica_name(history[0], tasks)}") for key, history in histories), default=0)

    def prefix(self, task_id: str, container: str, tasks: TaskList) -> str | None:
        """Return None for a container that is not shown."""
        if (task_id, container) not in self._prefixes:
            task = next((task for task in tasks.tasks if task.id == task_id and task_id not in self._hidden), None)
            name = self._name(task, container, replica_name(task, tasks)) if task else ""
            self._width = max(self._width, len(name))
            text = escape_line(f"{name:<{self._width + 1}} | ")
            color = self._colors.setdefault(name, _COLORS[len(self._colors) % len(_COLORS)])
            self._prefixes[task_id, container] = (
                (click.style(text, color) if self._has_color else text) if name else None
            )
        return self._prefixes[task_id, container]

    def _name(self, task: Task, container: str, replica: str) -> str:
        """Containers that are no service of the file, such as `pre_start` steps, are shown with their service."""
        selected = [member for member in self.members if member.row.service.id == task.service_id]
        row, own = selected[0].row, [member.key for member in selected if container in ("", member.container)]
        is_of_another = not own and any(other.container == container for other in members_of(row.service.stack, [row]))
        if is_of_another or self._only_replica not in ("", replica):
            return ""
        return f"{own[0]}-{replica}" if own else f"{selected[0].key}-{replica}/{container}"


def _before_tail(history: Sequence[Task]) -> Iterator[Task]:
    """`--tail` counts for each task. Only a replica's current task is shown then, and the crash that it follows."""
    started = [task for task in history if task.state >= TaskState.STARTING]
    shown = (current_task(history), *started[-1:], *(task for task in started[-2:] if task.state.is_failure))
    return (task for task in history if task not in shown and not task.is_live)
