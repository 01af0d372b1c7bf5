"""`pyswarm service top`: the processes of a task on any node."""

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.relay import RelayClient
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands.shared import container_option
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.cli.view.containers.container_stats import TOP_COLUMNS, top_rows
from pyswarm.cli.view.table import render_list
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.v1.relay_pb2 import TopTaskResponse

_USER_NAMES = {0: "root"}
"""Only root is shown by name: this machine's user database does not apply to the UIDs of another node."""


@click.command(cls=Command, help="Display the running processes of a task on any node.")
@container_option
@click.argument("target", metavar="TASK")
@pass_settings
def top(settings: Settings, container: str, target: str) -> None:
    print_processes(settings, target, container=container)


def print_processes(settings: Settings, target: str, *, container: str = "") -> None:
    async def list_processes() -> TopTaskResponse:
        async with connect(settings) as control:
            return await RelayClient(control.channel, container=container).top(target)

    processes = run(list_processes()).top.processes
    click.echo(render_list(top_rows(processes, _USER_NAMES, now=SYSTEM_CLOCK.now()), TOP_COLUMNS))
