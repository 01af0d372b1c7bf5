"""`pyswarm service update`, `scale` and `rollback`.

The implementation is in changes.py, so that help and shell completion do not import the clients.
"""

from typing import Any

import click

from pyswarm.cli.command_classes import Command
from pyswarm.cli.flags.service_options import update_options
from pyswarm.cli.settings import Settings, pass_settings


@click.command(cls=Command, help="Update a service and wait for it to converge.")
@update_options
@click.argument("name", metavar="SERVICE")
@pass_settings
def update(settings: Settings, /, **arguments: Any) -> None:
    from pyswarm.cli.commands.services.changes import update_service

    update_service(settings, **arguments)


@click.command(cls=Command, help="Scale one or more replicated services.")
@click.option("-d", "--detach", is_flag=True, help="Exit immediately instead of waiting for the service to converge")
@click.argument("scales", metavar="SERVICE=REPLICAS...", nargs=-1, required=True)
@pass_settings
def scale(settings: Settings, /, **arguments: Any) -> None:
    from pyswarm.cli.commands.services.changes import scale_services

    scale_services(settings, **arguments)


@click.command(cls=Command, help="Revert a service to its previous configuration.")
@click.option("-d", "--detach", is_flag=True, help="Exit immediately instead of waiting for the service to converge")
@click.option("-q", "--quiet", is_flag=True, help="Suppress progress output")
@click.argument("name", metavar="SERVICE")
@pass_settings
def rollback(settings: Settings, /, **arguments: Any) -> None:
    from pyswarm.cli.commands.services.changes import roll_back_service

    roll_back_service(settings, **arguments)
