"""`pyswarm container stats` and `top`: resource usage and processes of this node's containers."""

import asyncio
import contextlib
import sys
from collections.abc import Mapping, Sequence

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.relay import RelayClient
from pyswarm.cli.client.run import run, run_with
from pyswarm.cli.client.tasks.containers import ContainersClient, connect_containers
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.containers.remote_fallback import on_container_or_task
from pyswarm.cli.commands.shared import echo_list, format_option, no_trunc_option
from pyswarm.cli.output import write_raw
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.containers.container_stats import (
    PRESSURE_COLUMNS,
    STATS_COLUMNS,
    TOP_COLUMNS,
    stats_rows,
    top_rows,
)
from pyswarm.cli.view.table import render_list
from pyswarm.cli.view.usage import with_layer_column
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb

if sys.platform != "win32":
    import pwd

_USER_NAMES = {0: "root"}
"""Only root is shown by name: this machine's user database does not apply to the UIDs of another node."""
_INTERVAL_SECONDS = 1.0
_CLEAR = "\x1b[H\x1b[2J"


@click.command(
    cls=Command,
    help="Display the live resource usage of containers, until Ctrl-C. Without names, shows the running containers.",
)
@click.option("-a", "--all", "show_all", is_flag=True, help="Show all containers (default shows just running)")
@click.option("--no-stream", is_flag=True, help="Disable streaming: print one sample, measured over one second")
@click.option(
    "--pressure",
    is_flag=True,
    help="Also show pressure stall information (PSI): some / full, averaged over 10 seconds",
)
@format_option
@no_trunc_option
@click.argument("names", metavar="[CONTAINER...]", nargs=-1)
@pass_settings
def stats(
    settings: Settings,
    show_all: bool,
    no_stream: bool,
    pressure: bool,
    format_: str,
    no_trunc: bool,
    names: Sequence[str],
) -> None:
    # A custom format may use the pressure fields, too.
    with_pressure = pressure or format_ not in ("", "table")
    columns = (*STATS_COLUMNS, *(PRESSURE_COLUMNS if pressure else ()))

    def show(
        before: Sequence[pb.ContainerStats], after: Sequence[pb.ContainerStats], names_by_id: Mapping[str, str]
    ) -> None:
        if not no_stream and sys.stdout.isatty():
            write_raw(sys.stdout, _CLEAR)
        rows = stats_rows(before, after, names_by_id, no_trunc=no_trunc)
        echo_list(*with_layer_column(rows, columns), format_=format_, quiet=False)

    async def watch() -> None:
        async with connect_containers(settings) as client:
            before = await _read(client, names, show_all=show_all, pressure=False)
            while True:
                # A rate needs two samples, so sleep between them.
                await asyncio.sleep(_INTERVAL_SECONDS)
                after = await _read(client, names, show_all=show_all, pressure=with_pressure)
                show(before, after, {container.id: container.name for container in await client.containers()})
                before = after
                if no_stream:
                    return

    run(watch())


async def _read(
    client: ContainersClient, names: Sequence[str], *, show_all: bool, pressure: bool
) -> list[pb.ContainerStats]:
    if names or not show_all:
        return await client.stats([await client.find(name) for name in names], pressure=pressure)
    while ids := [container.id for container in await client.containers()]:
        with contextlib.suppress(NotFound):  # one of them has been removed since
            return await client.stats(ids, pressure=pressure)
    return []


@click.command(
    cls=Command, help="Display the running processes of a container.", context_settings={"ignore_unknown_options": True}
)
@click.argument("name", metavar="CONTAINER")
@click.argument("options", metavar="", nargs=-1)
@pass_settings
def top(settings: Settings, name: str, options: Sequence[str]) -> None:
    if options not in ((), ("-ef",)):
        raise InvalidArgument(
            f"ps options are not supported: {' '.join(options)}",
            remedy="Remove the options; the output always has the columns of `ps -ef`.",
        )

    def local() -> None:
        processes = run_with(connect_containers(settings), lambda client: client.top(name))
        click.echo(render_list(top_rows(processes, _user_names(), now=SYSTEM_CLOCK.now()), TOP_COLUMNS))

    on_container_or_task(settings, name, local=local, remote=lambda task: print_processes(settings, task))


def _user_names() -> dict[int, str]:
    return {entry.pw_uid: entry.pw_name for entry in pwd.getpwall()}


def print_processes(settings: Settings, target: str, *, container: str = "") -> None:

    response = run_with(connect(settings), lambda client: RelayClient(client.channel, container=container).top(target))
    click.echo(render_list(top_rows(response.top.processes, _USER_NAMES, now=SYSTEM_CLOCK.now()), TOP_COLUMNS))
