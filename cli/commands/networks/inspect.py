"""`pyswarm network inspect`: a network's details, and this node's containers on it."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    echo_each_failure,
    echo_objects,
    object_format_option,
    run_for_each,
)
from pyswarm.cli.library.networks.inspection import inspect_network
from pyswarm.cli.settings import Settings


@click.command(
    cls=Command, help="Display detailed information on one or more networks. Includes this node's containers on them."
)
@object_format_option
@click.option("-v", "--verbose", is_flag=True, help="Also show the network's services, with their tasks on all nodes")
@click.argument("names", metavar="NETWORK...", nargs=-1, required=True)
@pass_settings
def inspect(settings: Settings, format_: str, verbose: bool, names: Sequence[str]) -> None:
    objects, failures = run(run_for_each(names, lambda name: inspect_network(settings, name, verbose=verbose)))
    echo_objects(objects, format_)
    echo_each_failure(failures)
