"""`pyswarm service logs`: fetch or follow the logs of a service or a task."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.run import run
from pyswarm.cli.client.tasks.task_lookup import one_task
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import details_option, echo_stderr, log_time_options, no_trunc_option, tail_count
from pyswarm.cli.flags.since import parse_since
from pyswarm.cli.records import TaskList
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.logs import LogStyle, log_lines, origin_of, write_chunks
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.printable import escape_line
from pyswarm.common.rpc.log_following import follow_logs
from pyswarm.common.rpc.log_order import in_timestamp_order
from pyswarm.common.rules.names.service_suggestions import full_name_suggestion
from pyswarm.common.rules.tasks.log_deduplication import chunks_of
from pyswarm.common.rules.tasks.task_waits import task_error
from pyswarm.proto.errors import NotFound, Unavailable
from pyswarm.proto.model.spec import container_names
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1.logs_pb2 import LogMessage, LogOptions

tail_option = click.option(
    "-n",
    "--tail",
    default="all",
    metavar="N|all",
    help="Number of lines to show from the end of each task's log (default all)",
)


@click.command(cls=Command, help="Fetch the logs of a service or task.")
@click.option("-f", "--follow", is_flag=True, help="Follow log output")
@tail_option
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
    options = LogOptions(
        follow=follow, tail=tail, since=since, until=until, in_pieces=True, until_exit=until_exit, container=container
    )
    run_until_end(partial(_print, settings, name, style, options), options)


def run_until_end(print_lines: Callable[[], Awaitable[None]], options: LogOptions) -> None:
    """Print the logs. With --follow, stop at `until` or when interrupted."""
    seconds = options.until - SYSTEM_CLOCK.now()
    # If `until` is in the past, there is nothing to follow.
    options.follow = options.follow and (not options.until or seconds > 0)

    async def print_until_end() -> None:
        with suppress(TimeoutError):  # `until` was reached
            async with time_limit(seconds if options.follow and options.until else None):
                await print_lines()

    run(print_until_end())


async def _print(settings: Settings, name: str, style: LogStyle, options: LogOptions) -> None:
    async with connect(settings) as client:
        origins: dict[tuple[str, str], str] = {}
        async for message, task_list in read_logs(client, *await find_log_sources(client, name), options):
            if (source := (message.task_id, message.container)) not in origins:
                origins[source] = origin_of(message.task_id, task_list, style, message.container)
            write_chunks(
                (chunk.stream, log_lines(chunk, message.details, origins[source], style))
                for chunk in chunks_of(message)
            )


async def read_logs(
    client: ControlClient, service_ids: Sequence[str], task_ids: Sequence[str], task_list: TaskList, options: LogOptions
) -> AsyncIterator[tuple[LogMessage, TaskList]]:
    """Yield each message with a task list that has its task. Raises Unavailable if logs are missing."""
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
    lists = {task.id: task_list for task in task_list.tasks}
    if not options.follow:
        _report_rejected(task_list)
    async for message in stream:
        if message.note:
            notes.append(message.note)
            echo_stderr(escape_line(message.note))
            continue
        if message.task_id not in lists:
            # A task that was created while following. It is found by its id, since a service may be gone.
            lists[message.task_id] = await client.tasks(ids=[message.task_id])
        yield message, lists[message.task_id]
    if notes and not options.follow:
        raise Unavailable(
            "the logs are incomplete",
            remedy="The messages above name the missing logs; `pyswarm node ls` shows which nodes are connected.",
        )


def _report_rejected(tasks: TaskList) -> None:
    """Explain why tasks never ran, since they have no logs."""
    for reason in dict.fromkeys(task_error(task) for task in tasks.tasks if task.state is TaskState.REJECTED):
        echo_stderr(f"rejected tasks have no logs: {escape_line(reason)}")


async def find_log_sources(client: ControlClient, name: str) -> tuple[list[str], list[str], TaskList]:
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
