"""`pyswarm service stats`, `node stats` and `top`: the cluster's resource usage, from the leader's samples."""

import shutil
import sys
from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Final

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.monitoring.usage import get_usage, watch_usage
from pyswarm.cli.client.run import run, run_query
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings, shared
from pyswarm.cli.commands.shared import echo_list, echo_stderr, format_option
from pyswarm.cli.output import write_raw
from pyswarm.cli.settings import Settings
from pyswarm.cli.view import usage as view
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import InvalidArgument, Unavailable
from pyswarm.proto.v1 import usage_pb2 as pb

TOP_TASKS: Final = 20

_CLEAR: Final = "\x1b[H\x1b[2J"
_RESERVED_LINES: Final = 3 + view.NOTES_MAX + 1
"""Terminal lines not available for rows: the header, the "Showing N of M" line, the cursor's line and the notes."""

_TASK_ORDERS: Final = ("name", "cpu", "memory", "network", "pressure")
_NODE_ORDERS: Final = ("name", "cpu", "memory", "disk", "pressure")


def _stats_options(orders: Sequence[str], default: str) -> Callable[[shared.Command], shared.Command]:
    no_stream = click.option("--no-stream", is_flag=True, help="Print the figures once, also on a terminal")
    sort = click.option("--sort", type=click.Choice(orders), help=f"Sort by this, largest first (default {default})")
    return lambda command: no_stream(format_option(sort(command)))


@click.command(
    "stats",
    cls=Command,
    help="Display the resource usage of services. With names, shows the tasks of those services. Live on a terminal.",
)
@_stats_options(_TASK_ORDERS, "name")
@click.argument("names", metavar="[SERVICE...]", nargs=-1)
@pass_settings
def service_stats(settings: Settings, no_stream: bool, format_: str, sort: str | None, names: Sequence[str]) -> None:
    request = pb.GetUsageRequest(
        with_services=not names, with_tasks=bool(names), services=names, order=_order(sort or "name")
    )
    _show(settings, request, no_stream=no_stream, format_=format_)


@click.command("stats", cls=Command, help="Display the resource usage of all or the named nodes. Live on a terminal.")
@_stats_options(_NODE_ORDERS, "name")
@click.option("--daemons", is_flag=True, help="Show the memory and open files of pyswarm's own daemons")
@click.argument("names", metavar="[NODE...]", nargs=-1)
@pass_settings
def node_stats(
    settings: Settings, no_stream: bool, format_: str, sort: str | None, daemons: bool, names: Sequence[str]
) -> None:
    request = pb.GetUsageRequest(with_nodes=True, nodes=names, order=_order(sort or "name"))
    _show(settings, request, no_stream=no_stream, format_=format_, daemons=daemons)


@click.command(
    cls=Command,
    help=f"Display the cluster's {TOP_TASKS} busiest tasks, live on a terminal."
    " With a container, display its processes, as `container top` does.",
    context_settings={"ignore_unknown_options": True},
)
@_stats_options(_TASK_ORDERS, "cpu")
@click.argument("arguments", metavar="[CONTAINER]", nargs=-1)
@click.pass_context
def top(ctx: click.Context, no_stream: bool, format_: str, sort: str | None, arguments: Sequence[str]) -> None:
    if not arguments:
        request = pb.GetUsageRequest(with_tasks=True, order=_order(sort or "cpu"), limit=TOP_TASKS)
        _show(ctx.obj, request, no_stream=no_stream, format_=format_)
        return
    if arguments[0].startswith("-"):
        raise click.NoSuchOption(arguments[0], ctx=ctx)
    if no_stream or format_ or sort:
        raise InvalidArgument(
            "--no-stream, --format and --sort do not apply to a container's processes",
            remedy="Remove these options, or leave out the container's name to see the cluster's busiest tasks.",
        )
    from pyswarm.cli.commands.containers.stats import top as container_top

    ctx.invoke(container_top, name=arguments[0], options=tuple(arguments[1:]))


def _order(name: str) -> pb.UsageOrder.ValueType:
    return pb.UsageOrder.Value(f"USAGE_ORDER_{name.upper()}")


def _show(
    settings: Settings, request: pb.GetUsageRequest, *, no_stream: bool, format_: str, daemons: bool = False
) -> None:
    is_live, echo = sys.stdout.isatty() and not no_stream, _echo_daemons if daemons else _echo

    async def show() -> None:
        async with connect(settings) as client:
            if "self" in request.nodes:
                own_id = (await client.info()).node_id
                request.nodes[:] = [own_id if name == "self" else name for name in request.nodes]
            if not is_live:
                echo(request, await get_usage(client.channel, request), format_)
                return
            max_rows = max(shutil.get_terminal_size().lines - _RESERVED_LINES, TOP_TASKS)
            request.limit = request.limit or max_rows
            async for response in watch_usage(client.channel, request, on_failure=_echo_outage):
                write_raw(sys.stdout, _CLEAR)
                echo(request, response, format_)

    (run if is_live else run_query)(show())


def _echo(request: pb.GetUsageRequest, response: pb.GetUsageResponse, format_: str) -> None:
    if request.with_services:
        rows, columns, total = view.service_rows(response), view.SERVICE_COLUMNS, response.total_services
    elif request.with_tasks:
        rows, columns, total = view.task_rows(response), view.TASK_COLUMNS, response.total_tasks
    else:
        rows, columns, total = view.node_rows(response), view.NODE_COLUMNS, response.total_nodes
    echo_list(*view.with_layer_column(rows, columns), format_=format_, quiet=False)
    if len(rows) < total:
        echo_stderr(f"Showing {len(rows)} of {total}.")
    for note in view.notes(response):
        echo_stderr(escape_line(note))


def _echo_daemons(request: pb.GetUsageRequest, response: pb.GetUsageResponse, format_: str) -> None:
    rows = view.daemon_rows(response)
    if request.order == pb.USAGE_ORDER_MEMORY:
        rows.sort(key=itemgetter("MemBytes"), reverse=True)
    echo_list(rows, view.DAEMON_COLUMNS, format_=format_, quiet=False)
    for note in (*view.notes(response), *view.daemon_notes(response)):
        echo_stderr(escape_line(note))


def _echo_outage(failure: Unavailable) -> None:
    echo_stderr(escape_line(f"These figures are out of date: {failure.message}. Retrying."))
