"""`pyswarm node inspect`."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import query_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_each_failure, echo_objects, object_format_option, run_for_each
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.nodes import node_pretty
from pyswarm.common.docker_api.cluster.node_json import node_json


@click.command(cls=Command, help="Display detailed information on one or more nodes. `self` is the connected manager.")
@click.option("--pretty", is_flag=True, help="Print the information in a human friendly format")
@object_format_option
@click.argument("names", metavar="NODE...", nargs=-1, required=True)
@pass_settings
def inspect(settings: Settings, pretty: bool, format_: str, names: Sequence[str]) -> None:

    nodes, failures = query_with(connect(settings), lambda client: run_for_each(names, client.node))
    if pretty:
        click.echo("\n\n".join(node_pretty(n) for n in nodes))
    else:
        echo_objects([node_json(n) for n in nodes], format_)
    echo_each_failure(failures)
