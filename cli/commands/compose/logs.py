"""`pyswarm compose logs`: the stream of `service logs` for several services, with Compose's prefixes."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.compose.log_names import LogNames, write_log_message
from pyswarm.cli.commands.compose.options import group_options
from pyswarm.cli.commands.compose.selection import find_tasks, index_option, select, services_argument
from pyswarm.cli.commands.services.logs import read_logs, run_until_end, tail_option
from pyswarm.cli.commands.shared import echo_stderr, log_time_options, tail_count
from pyswarm.cli.flags.since import parse_since
from pyswarm.cli.library.projects.running.members import members_of
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.cli.settings import Settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.dedicated_task import unwrapping_task_group
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.v1.logs_pb2 import LogOptions

_POLL_SECONDS: Final = 2.0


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

    async def print_lines() -> None:
        async with connect(settings) as client:
            members, tasks = await find_tasks(client, selection)
            if not members:
                echo_stderr(f"Project {selection.stack} has no such service deployed.")
                return
            names = LogNames(members, tasks, index=index, is_tail=options.tail >= 0, no_color=no_color)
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
        client: ControlClient, names: LogNames, tasks: TaskList, ids: Sequence[str], options: LogOptions
    ) -> None:
        async for message, known in read_logs(client, ids, [], tasks, options):
            if (prefix := names.prefix(message.task_id, message.container, known)) is not None:
                write_log_message(message, "" if no_log_prefix else prefix, timestamps=timestamps)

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
