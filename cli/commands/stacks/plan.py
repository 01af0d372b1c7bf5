"""`pyswarm stack plan`."""

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import run_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.stacks.changes import echo_stack_plan
from pyswarm.cli.commands.stacks.options import input_options, prune_option, resolve_image_option, secrets_option
from pyswarm.cli.library.stacks.deploy import plan_stack
from pyswarm.cli.library.stacks.inputs import Inputs
from pyswarm.cli.library.stacks.request import (
    StackRequest,
    read_request,
)
from pyswarm.cli.settings import Settings


@click.command(
    cls=Command,
    help=(
        "Show what a deploy would do, and change nothing. Lists what it would create, update and stop, and where "
        "tasks would be placed."
    ),
)
@input_options
@secrets_option
@prune_option
@resolve_image_option
@click.option("--format", "format_", type=click.Choice(["", "json"]), default="", help="Print as JSON")
@click.argument("name", metavar="STACK")
@pass_settings
def plan(
    settings: Settings,
    inputs: Inputs,
    on_change: str | None,
    prune: bool,
    resolve_image: str,
    format_: str,
    name: str,
) -> None:
    echo_plan(settings, read_request(inputs, name, on_change), prune=prune, resolve=resolve_image, format_=format_)


def echo_plan(settings: Settings, request: StackRequest, *, prune: bool, resolve: str, format_: str = "") -> None:
    planned = run_with(
        connect(settings), lambda client: plan_stack(settings, client, request, prune=prune, resolve=resolve)
    )
    echo_stack_plan(planned, format_=format_)
