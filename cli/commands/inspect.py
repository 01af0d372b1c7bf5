"""`pyswarm inspect`: find an object of any type by name, first on this node, then in the cluster."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_each_failure, echo_objects, object_format_option, run_for_each
from pyswarm.cli.library.inspection import (
    KINDS,
    inspect_object,
)
from pyswarm.cli.settings import Settings


@click.command(cls=Command, help="Return low-level information on objects of any type, as JSON.")
@object_format_option
@click.option("--type", "kind", type=click.Choice(list(KINDS)), help="Only inspect objects of the given type")
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@pass_settings
def inspect(settings: Settings, format_: str, kind: str | None, names: Sequence[str]) -> None:
    objects, failures = run(run_for_each(names, lambda name: inspect_object(settings, name, kind)))
    echo_objects(objects, format_)
    echo_each_failure(failures)
