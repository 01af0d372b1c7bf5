"""`pyswarm why`: explain the state of a task, a service or a node."""

import click
from google.protobuf.json_format import MessageToDict

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import query_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands.shared import echo_formatted, format_option
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.cli.view.services.why import explanation_text
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import NoLeader


@click.command(
    cls=Command,
    help=(
        "Explain the state of a task, a service or a node. Shows the result of each scheduler filter per node, the "
        "events that led to the state, and suggested fixes. Specify a task by its ID or as SERVICE.SLOT."
    ),
)
@format_option
@click.argument("name", metavar="TASK|SERVICE|NODE")
@pass_settings
def why(settings: Settings, format_: str, name: str) -> None:
    try:
        explanation = query_with(connect(settings), lambda client: client.explain(name))
    except NoLeader as error:
        waits = "Until then, writes to a volume with `standby: sync` wait if it has lost its standby."
        raise NoLeader(error.message, remedy=f"{error.remedy} {waits}") from error
    if format_:
        echo_formatted(format_, MessageToDict(explanation, preserving_proto_field_name=True))
    else:
        click.echo(explanation_text(explanation, now=SYSTEM_CLOCK.now()))
