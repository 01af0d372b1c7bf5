"""`pyswarm route logs`: print the requests that the leader selects from the proxy's log."""

import asyncio
import json
import sys
from contextlib import suppress
from functools import partial

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.networking.routes import RoutesClient
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    echo_stderr,
    format_option,
    log_time_options,
    tail_count,
)
from pyswarm.cli.flags.since import parse_since
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.logs import write_chunks
from pyswarm.cli.view.services.route_traffic import request_line
from pyswarm.cli.view.table import render_list
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.printable import escape_line
from pyswarm.common.rpc.log_following import follow_logs
from pyswarm.common.rpc.log_order import in_timestamp_order
from pyswarm.proto.errors import InvalidArgument, Unavailable
from pyswarm.proto.v1.logs_pb2 import LogOptions


@click.command(
    "logs",
    cls=Command,
    help="Show the requests that the proxy has served. Name a route (HOST/PATH), a host or a service to see only its "
    "requests. Without `proxy update --access-log`, only requests that got no valid response are logged.",
)
@click.option("-f", "--follow", is_flag=True, help="Follow log output")
@click.option(
    "-n", "--tail", default="all", metavar="N|all", help="Number of requests to show from the end (default all)"
)
@log_time_options
@format_option
@click.argument("selector", metavar="[ROUTE|HOST|SERVICE]", default="")
@pass_settings
def logs(
    settings: Settings, follow: bool, tail: str, since: str, until: str, timestamps: bool, format_: str, selector: str
) -> None:
    del timestamps  # accepted as in `service logs`; every line has its time
    if format_.startswith("table"):
        raise InvalidArgument("a log cannot be shown as a table", remedy="Use `--format json`, or a plain template.")
    now = SYSTEM_CLOCK.now()
    start, end = parse_since(since, now=now), parse_since(until, now=now)
    options = LogOptions(follow=follow and not 0 < end <= now, tail=tail_count(tail), since=start, until=end)

    async def print_until_the_end() -> None:
        with suppress(TimeoutError):  # `until` was reached
            async with asyncio.timeout(end - now if options.follow and end else None):
                await _print(settings, selector, options, format_)

    run(print_until_the_end())


async def _print(settings: Settings, selector: str, options: LogOptions, format_: str) -> None:
    async with connect(settings) as client:
        routes = RoutesClient(client.channel)
        if not (await routes.proxy()).spec.has_access_log:
            echo_stderr(
                "Only requests that got no valid response are logged. For a service's own errors, such as status 500, "
                "see `pyswarm service logs SERVICE`. `pyswarm proxy update --access-log` logs every request."
            )
        open_stream, is_incomplete = partial(routes.logs, selector), False
        stream = follow_logs(open_stream, options) if options.follow else in_timestamp_order(open_stream(options))
        async for message in stream:
            if message.note:
                is_incomplete = True
                echo_stderr(escape_line(message.note))
                continue
            requests = [json.loads(line) for chunk in message.pieces for line in chunk.data.split(b"\n")]
            if format_:
                text = render_list(requests, (), format_=format_, exact_values=not sys.stdout.isatty())
            else:
                text = "\n".join(map(request_line, requests))
            write_chunks([("stdout", f"{text}\n".encode())])
        if is_incomplete and not options.follow:
            raise Unavailable(
                "the log is incomplete",
                remedy="The messages above name the missing logs; `pyswarm node ls` shows which nodes are connected.",
            )
