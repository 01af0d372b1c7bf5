"""`pyswarm service logs` and `stack logs`: fetch, search or follow the logs of a task, a service or a stack."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Any, TypeVar

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import details_option, echo_stderr, log_time_options, no_trunc_option, tail_count
from pyswarm.cli.flags.since import parse_since
from pyswarm.cli.library.logs import LogBatch, LogGap, LogOrigin, LogQuery, incomplete_error, read_logs
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.logs import LogStyle, log_lines, write_chunks
from pyswarm.cli.view.table import SHORT_ID
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import InvalidArgument

F = TypeVar("F", bound=Callable[..., Any])

tail_option = click.option(
    "-n",
    "--tail",
    default="all",
    metavar="N|all",
    help="Number of lines to show from the end of each task's log (default all)",
)
_total_tail_option = click.option(
    "-n", "--tail", default="all", metavar="N|all", help="Number of lines to show from the end (default all)"
)


def search_options(command: F) -> F:
    """Add the options that `query_of` takes, besides those for times."""
    options = (
        click.option("--grep", default="", metavar="TEXT", help="Show only lines that contain this text (no pattern)"),
        click.option("-i", "--ignore-case", is_flag=True, help="With --grep, ignore the case of letters"),
        click.option(
            "-C", "--around", type=int, default=0, metavar="N", help="With --grep, show N lines around each hit"
        ),
        click.option(
            "--release",
            type=click.IntRange(min=1),
            metavar="N",
            help="Show only the tasks that were started under this release of the stack",
        ),
    )
    for option in reversed(options):
        command = option(command)
    return command


def _style_options(command: Callable[..., Any]) -> Callable[..., Any]:
    options = (
        details_option,
        click.option("--raw", is_flag=True, help="Print only the lines, without a task prefix"),
        click.option("--no-resolve", is_flag=True, help="Do not map IDs to names"),
        click.option("--no-task-ids", is_flag=True, help="Do not include task IDs in output"),
        no_trunc_option,
    )
    for option in reversed(options):
        command = option(command)
    return command


@click.command(cls=Command, help="Fetch the logs of a service or task.")
@click.option("-f", "--follow", is_flag=True, help="Follow log output")
@tail_option
@log_time_options
@search_options
@click.option("--container", default="", metavar="NAME", help="Show only this container of each task (default all)")
@_style_options
@click.argument("name", metavar="SERVICE|TASK")
@pass_settings
def logs(settings: Settings, /, name: str, container: str, **flags: Any) -> None:
    style = _take_style(flags)
    print_logs(settings, replace(query_of(**flags), name=name, container=container, is_tail_per_task=True), style)


@click.command("logs", cls=Command, help="Fetch the logs of all services of a stack, even a removed one.")
@click.option("-f", "--follow", is_flag=True, help="Follow log output")
@_total_tail_option
@log_time_options
@search_options
@_style_options
@click.argument("name", metavar="STACK")
@pass_settings
def stack_logs(settings: Settings, /, name: str, **flags: Any) -> None:
    style = _take_style(flags)
    print_logs(settings, replace(query_of(**flags), stack=name), style)


def _take_style(flags: dict[str, Any]) -> LogStyle:
    return LogStyle(**{name: flags.pop(name) for name in LogStyle.__struct_fields__})


def query_of(
    *, follow: bool, tail: str, since: str, until: str, grep: str, ignore_case: bool, around: int, release: int | None
) -> LogQuery:
    """Return a query that names nothing yet. Raises InvalidArgument."""
    now = SYSTEM_CLOCK.now()
    start, end = parse_since(since, now=now), parse_since(until, now=now)
    if 0 < end < start:
        raise InvalidArgument(
            "--since is later than --until, so no line can match",
            remedy="Swap them. Ages count back from now, as in --since 2h --until 1h.",
        )

    return LogQuery(
        follow=follow and not 0 < end <= now,  # after `until`, there is nothing to follow
        tail=tail_count(tail),
        since=start,
        until=end,
        text=grep,
        ignore_case=ignore_case,
        context=around,
        release=release or 0,
    )


def print_logs(settings: Settings, query: LogQuery, style: LogStyle) -> None:
    async def print_lines() -> None:
        async with connect(settings) as client:
            async for batch in batches_with_gaps_shown(client, query):
                hit, context = (line_prefix(batch.origin, style, mark) for mark in "|-")
                write_chunks(
                    (chunk.stream, log_lines(chunk, batch.details, context if chunk.is_context else hit, style))
                    for chunk in batch.chunks
                )

    run_until_end(print_lines, follow=query.follow, until=query.until)


def line_prefix(origin: LogOrigin, style: LogStyle, mark: str) -> str:
    """Return `service.slot.task@node | ` or `service.slot/container.task@node | `; "" for raw output."""
    if style.raw:
        return ""
    short_id = origin.task_id if style.no_trunc else origin.task_id[:SHORT_ID]
    suffix = f"/{origin.container}" if origin.container else ""
    if not origin.task_name:
        return f"{short_id}{suffix}    {mark} "

    name = f"{origin.service_id}.{origin.slot or origin.node_id}" if style.no_resolve else origin.task_name
    node = origin.node_id if style.no_resolve else origin.node_name
    return f"{name}{suffix}{'' if style.no_task_ids else f'.{short_id}'}@{node}    {mark} "


def run_until_end(print_lines: Callable[[], Awaitable[None]], *, follow: bool, until: float) -> None:
    """Print the logs. With --follow, stop at `until` or when interrupted."""

    async def print_until_end() -> None:
        with suppress(TimeoutError):  # `until` was reached
            async with time_limit(until - SYSTEM_CLOCK.now() if follow and until else None):
                await print_lines()

    run(print_until_end())


async def batches_with_gaps_shown(client: ControlClient, query: LogQuery) -> AsyncIterator[LogBatch]:
    """Print gaps to standard error. Raises Unavailable at the end if logs could not be read, unless following."""
    has_failed = False
    async for item in read_logs(client, query):
        if isinstance(item, LogGap):
            has_failed |= item.is_failure
            echo_stderr(escape_line(item.message))
        else:
            yield item
    if has_failed and not query.follow:
        raise incomplete_error()
