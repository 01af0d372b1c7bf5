"""`pyswarm container inspect`."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.tasks.containers import ContainersClient, connect_containers
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_each_failure, echo_objects, object_format_option, run_for_names
from pyswarm.cli.library.networks.inspection import with_container_networks
from pyswarm.cli.settings import Settings


@click.command(cls=Command, help="Display detailed information on one or more containers.")
@object_format_option
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def inspect(settings: Settings, format_: str, names: Sequence[str]) -> None:
    objects = []

    async def find(client: ContainersClient, name: str) -> None:
        objects.append(await with_container_networks(settings, await client.inspect(name)))

    failures = run_for_names(connect_containers(settings), names, find)
    echo_objects(objects, format_)
    echo_each_failure(failures)
