"""`pyswarm service update`.

The implementation is in changes.py, so that help and shell completion do not import the clients.
"""

from typing import Any

import click

from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.flags.service_options import update_options
from pyswarm.cli.settings import Settings


@click.command(cls=Command, help="Update a service and wait for it to converge.")
@update_options
@click.argument("name", metavar="SERVICE")
@pass_settings
def update(settings: Settings, /, **arguments: Any) -> None:
    from pyswarm.cli.commands.services.changes import update_service

    update_service(settings, **arguments)
