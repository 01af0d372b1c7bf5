"""`pyswarm service top`: the processes of a task on any node."""

import click

from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.containers.stats import print_processes
from pyswarm.cli.commands.shared import container_option
from pyswarm.cli.settings import Settings


@click.command(cls=Command, help="Display the running processes of a task on any node.")
@container_option
@click.argument("target", metavar="TASK")
@pass_settings
def top(settings: Settings, container: str, target: str) -> None:
    print_processes(settings, target, container=container)
