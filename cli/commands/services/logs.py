"""`pyswarm service logs`: fetch or follow the logs of a service or a task."""

import asyncio
from contextlib import suppress
from functools import partial

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.run import run
from pyswarm.cli.client.task_lookup import one_task
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands.shared import details_option, echo_stderr, log_time_options, no_trunc_option, tail_count
from pyswarm.cli.flags.since import parse_since
from pyswarm.cli.records import TaskList
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.cli.view.logs import LogStyle, log_lines, origin_of, write_chunks
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.printable import escape_line
from pyswarm.common.rpc.log_following import follow_logs
from pyswarm.common.rpc.log_order import in_timestamp_order
from pyswarm.common.rules.log_deduplication import chunks_of
from pyswarm.common.rules.service_suggestions import full_name_suggestion
from pyswarm.common.rules.task_waits import task_error
from pyswarm.proto.errors import NotFound, Unavailable
from pyswarm.proto.model.spec import container_names
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1.logs_pb2 import LogOptions


@click.command(cls=Command, help="Fetch the logs of a service or task.")
@click.option("-f", "--follow", is_flag=True, help="Follow log output")
@click.option(
    "-n",
    "--tail",
    default="all",
    metavar="N|all",
    help="Number of lines to show from the end of each task's log (default all)",
)
@log_time_options
@details_option
@click.option("--container", default="", metavar="NAME", help="Show only this container of each task (default all)")
@click.option("--raw", is_flag=True, help="Print only the lines, without a task prefix")
@click.option("--no-resolve", is_flag=True, help="Do not map IDs to names")
@click.option("--no-task-ids", is_flag=True, help="Do not include task IDs in output")
@no_trunc_option
@click.argument("name", metavar="SERVICE|TASK")
@pass_settings
def logs(
    settings: Settings,
    follow: bool,
    tail: str,
    since: str,
    until: str,
    timestamps: bool,
    details: bool,
    container: str,
    raw: bool,
    no_resolve: bool,
    no_task_ids: bool,
    no_trunc: bool,
    name: str,
) -> None:
    style = LogStyle(timestamps, raw, no_resolve, no_task_ids, no_trunc, details)
    lines, now = tail_count(tail), SYSTEM_CLOCK.now()
    start, end = parse_since(since, now=now), parse_since(until, now=now)
    print_logs(settings, name, style, follow=follow, tail=lines, since=start, until=end, container=container)


def print_logs(
    settings: Settings,
    name: str,
    style: LogStyle,
    *,
    follow: bool,
    tail: int,
    since: float,
    until: float,
    until_exit: bool = False,
    container: str = "",
) -> None:
    """With `until_exit`, show a task's main container and stop following when it exits, as `container logs` does."""
    now = SYSTEM_CLOCK.now()
    # If `until` is in the past, there is nothing to follow.
    follow = follow and not 0 < until <= now
    options = LogOptions(
        follow=follow, tail=tail, since=since, until=until, in_pieces=True, until_exit=until_exit, container=container
    )
    run(_logs(settings, name, style, options, seconds=until - now if follow and until else None))


async def _logs(settings: Settings, name: str, style: LogStyle, options: LogOptions, *, seconds: float | None) -> None:
    """Print the logs. With --follow, stop after `seconds` or when interrupted."""
    with suppress(TimeoutError):  # `until` was reached
        async with asyncio.timeout(seconds):
            await _print(settings, name, style, options)


async def _print(settings: Settings, name: str, style: LogStyle, options: LogOptions) -> None:
    async with connect(settings) as client:
        service_ids, task_ids, task_list = await _find(client, name)
        templates = [revision.task_template for revision in task_list.revisions.values()]
        with_companions = [template for template in templates if template.companions]
        if options.until_exit and task_ids and with_companions:
            options.container = container_names(with_companions[0])[0]
        open_stream = partial(client.logs, service_ids=service_ids, task_ids=task_ids)
        if options.follow:
            stream = follow_logs(lambda resumed: open_stream(options=resumed), options)
        else:
            # A single container's log is already in order, so it needs no buffering.
            stream = (
                open_stream(options=options)
                if len(task_list.tasks) == 1 and (options.container or not with_companions)
                else in_timestamp_order(open_stream(options=options))
            )
        notes: list[str] = []
        known_ids = {task.id for task in task_list.tasks}
        origins: dict[tuple[str, str], str] = {}
        if not options.follow:
            _report_rejected(task_list)
        async for message in stream:
            if message.note:
                notes.append(message.note)
                echo_stderr(escape_line(message.note))
                continue
            if message.task_id not in known_ids:
                # A task that was created while following.
                task_list = await client.tasks(service_ids=service_ids, ids=() if service_ids else task_ids)
                known_ids |= {message.task_id, *(task.id for task in task_list.tasks)}
            if (source := (message.task_id, message.container)) not in origins:
                origins[source] = origin_of(message.task_id, task_list, style, message.container)
            write_chunks(
                (chunk.stream, log_lines(chunk, message.details, origins[source], style))
                for chunk in chunks_of(message)
            )
        if notes and not options.follow:
            raise Unavailable(
                "the logs are incomplete",
                remedy="The messages above name the missing logs; `pyswarm node ls` shows which nodes are connected.",
            )


def _report_rejected(tasks: TaskList) -> None:
    """Explain why tasks never ran, since they have no logs."""
    for reason in dict.fromkeys(task_error(task) for task in tasks.tasks if task.state is TaskState.REJECTED):
        echo_stderr(f"rejected tasks have no logs: {escape_line(reason)}")


async def _find(client: ControlClient, name: str) -> tuple[list[str], list[str], TaskList]:
    """Return (service ids, task ids, their task list) for a service's or a task's name or id."""
    try:
        service = await client.service(name)
    except NotFound:
        try:
            tasks = await one_task(client, name)
        except NotFound:
            suggestion = full_name_suggestion((row.service for row in await client.services()), name)
            raise NotFound(
                f"no such service or task: {name}",
                remedy=suggestion or "Run `pyswarm service ls` and `service ps` to list services and tasks.",
            ) from None
        return [], [tasks.tasks[0].id], tasks
    return [service.id], [], await client.tasks(service_ids=[service.id])
