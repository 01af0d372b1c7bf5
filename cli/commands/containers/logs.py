"""`pyswarm container logs` and `wait`. Both wait for a task that has not started yet."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.run import run
from pyswarm.cli.client.tasks.containers import ContainersClient, connect_containers
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.containers.remote_fallback import on_container_or_task
from pyswarm.cli.commands.shared import (
    details_option,
    echo_each_failure,
    log_time_options,
    run_for_names,
    tail_count,
)
from pyswarm.cli.flags.since import parse_since
from pyswarm.cli.library.containers.pending import find_when_started
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.logs import LogStyle, log_lines, write_chunks
from pyswarm.common.clock import SYSTEM_CLOCK


@click.command(cls=Command, help="Fetch the logs of a container.")
@click.option("-f", "--follow", is_flag=True, help="Follow log output")
@click.option(
    "-n",
    "--tail",
    default="all",
    metavar="N|all",
    help="Number of lines to show from the end of the logs (default all)",
)
@log_time_options
@details_option
@click.argument("name", metavar="CONTAINER")
@pass_settings
def logs(
    settings: Settings, follow: bool, tail: str, since: str, until: str, timestamps: bool, details: bool, name: str
) -> None:
    lines, now = tail_count(tail), SYSTEM_CLOCK.now()
    start, end = parse_since(since, now=now), parse_since(until, now=now)

    style = LogStyle(timestamps=timestamps, raw=True, details=details)

    async def print_all() -> None:
        async with connect_containers(settings) as client:
            container_id = (await find_when_started(settings, client, name)).id if follow else name
            async for record in client.logs(container_id, follow=follow, tail=lines, since=start, until=end):
                write_chunks((chunk.stream, log_lines(chunk, record.details, "", style)) for chunk in record.pieces)

    def remote(target: str) -> None:
        from pyswarm.cli.commands.services.logs import print_logs
        from pyswarm.cli.library.logs import LogQuery

        query = LogQuery(
            name=target,
            follow=follow and not 0 < end <= now,
            tail=lines,
            is_tail_per_task=True,
            since=start,
            until=end,
            until_exit=True,
        )
        print_logs(settings, query, style)

    on_container_or_task(settings, name, local=lambda: run(print_all()), remote=remote)


@click.command(cls=Command, help="Wait until containers stop, then print their exit codes.")
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def wait(settings: Settings, names: Sequence[str]) -> None:
    async def wait_for(client: ContainersClient, name: str) -> None:
        click.echo(str(await client.wait((await find_when_started(settings, client, name)).id)))

    echo_each_failure(run_for_names(connect_containers(settings), names, wait_for))
