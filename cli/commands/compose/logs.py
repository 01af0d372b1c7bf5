"""`pyswarm compose logs`: the stream of `service logs` for several services, with Compose's prefixes."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.compose.log_names import LogNames, write_log_chunks
from pyswarm.cli.commands.compose.options import group_options
from pyswarm.cli.commands.compose.selection import find_tasks, index_option, select, services_argument
from pyswarm.cli.commands.services.logs import (
    batches_with_gaps_shown,
    query_of,
    run_until_end,
    search_options,
    tail_option,
)
from pyswarm.cli.commands.shared import echo_stderr, log_time_options
from pyswarm.cli.library.logs import LogQuery
from pyswarm.cli.library.projects.running.members import members_of
from pyswarm.cli.records import ServiceRow
from pyswarm.cli.settings import Settings
from pyswarm.common.concurrency.dedicated_task import unwrapping_task_group
from pyswarm.proto.errors import NotFound, Unavailable

_POLL_SECONDS: Final = 2.0


@click.command(cls=Command, help="Show the output of the project's containers.")
@click.option("-f", "--follow", is_flag=True, help="Follow log output, also of tasks that start later")
@tail_option
@log_time_options
@search_options
@index_option
@click.option("--no-color", is_flag=True, help="Produce monochrome output")
@click.option("--no-log-prefix", is_flag=True, help="Do not print the container's name before each line")
@services_argument
@pass_settings
def logs(
    settings: Settings,
    /,
    timestamps: bool,
    index: int,
    no_color: bool,
    no_log_prefix: bool,
    services: Sequence[str],
    **flags: Any,
) -> None:
    if index and len(services) != 1:
        raise click.UsageError("--index requires one service to be selected")
    selection, query = select(group_options(), services), replace(query_of(**flags), is_tail_per_task=True)
    has_filter = bool(query.text or query.release)

    async def print_lines() -> None:
        async with connect(settings) as client:
            is_removed = not await client.services(stack=selection.stack)
            # After `down`, only the Compose file or the kept logs know the services' names.
            knows_names = selection.project is not None or not is_removed
            members, tasks = await find_tasks(client, selection if knows_names else replace(selection, keys=()))
            is_tail = query.tail >= 0 and not has_filter
            names = LogNames(members, tasks, index=index if members else 0, is_tail=is_tail, no_color=no_color)
            show, ids = partial(print_batches, client, names), tuple({member.row.service.id for member in members})
            is_search = has_filter or bool(query.since or query.until)
            if is_removed:
                await print_removed(show)
            elif not members:
                echo_stderr(f"Project {selection.stack} has no such service deployed.")
            elif not query.follow and is_search and not services and not is_tail:
                # Also the services that the file no longer has, and those from before a `down`.
                await show(replace(query, stack=selection.stack))
            elif not query.follow:
                await show(replace(query, service_ids=ids))
            else:
                async with unwrapping_task_group() as group:
                    # A stream ends when one of its services is removed, so each has its own.
                    for id in ids:
                        group.create_task(show(replace(query, service_ids=(id,))))
                    if not services:
                        async for row in _added_services(client, selection.stack):
                            names.members += members_of(selection.stack, [row])
                            group.create_task(show(replace(query, service_ids=(row.service.id,), tail=-1)))

    async def print_removed(show: Callable[[LogQuery], Awaitable[None]]) -> None:
        echo_stderr(f"Project {selection.stack} has no such service deployed.")
        queries = [replace(query, name=f"{selection.stack}_{key}") for key in services]
        for each in queries or [replace(query, stack=selection.stack)]:
            try:
                await show(replace(each, follow=False))
            except NotFound:  # it has left no logs either
                if services and selection.project is None:
                    raise

    async def print_batches(client: ControlClient, names: LogNames, query: LogQuery) -> None:
        async for batch in batches_with_gaps_shown(client, query):
            if (prefix := names.prefix_of(batch.origin, selection.stack)) is not None:
                write_log_chunks(batch.chunks, "" if no_log_prefix else prefix, timestamps=timestamps)

    run_until_end(print_lines, follow=query.follow, until=query.until)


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
