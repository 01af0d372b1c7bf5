"""`pyswarm service rm`: remove services."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    change_each,
)
from pyswarm.cli.settings import Settings


@click.command("rm", cls=Command, help="Remove one or more services.")
@click.argument("names", metavar="SERVICE...", nargs=-1, required=True)
@pass_settings
def remove(settings: Settings, names: Sequence[str]) -> None:
    async def remove_one(client: ControlClient, name: str) -> None:
        await client.remove_service((await client.service(name)).id)

    change_each(connect(settings), names, remove_one)
