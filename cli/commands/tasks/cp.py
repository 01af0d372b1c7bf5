"""`pyswarm service cp`: copy files between this machine and a task on any node."""

import click

from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.containers.cp import copy_options, parse_copy
from pyswarm.cli.commands.containers.task_copy import copy_with_task
from pyswarm.cli.commands.shared import container_option
from pyswarm.cli.settings import Settings


@click.command(
    "cp",
    cls=Command,
    help=(
        "Copy files between this machine and a task on any node. Use - to read or write a tar archive on the "
        "standard streams. Exits with 125 if the stream breaks."
    ),
)
@container_option
@copy_options
@click.argument("source", metavar="[TASK:]SOURCE")
@click.argument("target", metavar="[TASK:]TARGET")
@pass_settings
def copy(settings: Settings, container: str, archive: bool, follow_link: bool, source: str, target: str) -> int:
    request = parse_copy(source, target, follows_link=follow_link, keeps_owners=archive)
    return copy_with_task(settings, request, container=container)
