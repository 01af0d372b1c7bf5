"""`pyswarm service create`.

The implementation is in creation.py, so that help and shell completion do not import the clients.
"""

from typing import Any

import click

from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.flags.service_options import create_options
from pyswarm.cli.settings import Settings


@click.command(
    cls=Command,
    help="Create a new service and wait until its tasks are running.",
    # What follows the image is the container's command, with flags of its own.
    context_settings={"allow_interspersed_args": False},
)
@create_options
@click.argument("image")
@click.argument("args", metavar="[COMMAND] [ARG...]", nargs=-1, type=click.UNPROCESSED)
@pass_settings
def create(settings: Settings, /, **arguments: Any) -> None:
    from pyswarm.cli.commands.services.creation import create_service

    create_service(settings, **arguments)
