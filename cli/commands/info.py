"""`pyswarm info`: this node, its daemons, and the cluster as its manager sees it."""

import click

from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_formatted, object_format_option
from pyswarm.cli.library.node_info import read_info
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.info import (
    info_text,
    with_docker_fields,
)


@click.command(cls=Command, help="Show this node, its daemons and its cluster.")
@object_format_option
@pass_settings
def info(settings: Settings, format_: str) -> None:
    details = run(read_info(settings))
    if format_:
        echo_formatted(format_, with_docker_fields(details))
    else:
        click.echo(info_text(details))
