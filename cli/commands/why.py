"""`pyswarm why`: explain the state of a task, a service or a node, or predict the loss of nodes."""

from collections.abc import Sequence

import click
from google.protobuf.json_format import MessageToDict
from msgspec import json
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.nodes.node_loss import change_request, predict_loss
from pyswarm.cli.client.run import query_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_formatted, echo_warnings, format_option
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.node_loss import loss_text, single_points_text, unchecked_text
from pyswarm.cli.view.services.why import explanation_text
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import NoLeader
from pyswarm.proto.model.node_loss import NodeLossReport
from pyswarm.proto.model.states import Availability, NodeState, Role
from pyswarm.proto.v1.control_pb2 import ExplainNodeLossRequest


@click.command(
    cls=Command,
    help=(
        "Explain the state of a task, a service, a stack or a node. Shows the result of each scheduler filter per "
        "node, the events that led to the state, and suggested fixes. Specify a task by its ID or as SERVICE.SLOT. "
        "With --without or --each, predict what the loss of nodes would do instead; nothing is changed."
    ),
)
@format_option
@click.option("--without", multiple=True, metavar="NODE", help="Predict the loss of this node; may be repeated")
@click.option("--drained", is_flag=True, help="With --without: assume that the nodes are drained and demoted, not lost")
@click.option("--each", is_flag=True, help="List the single points of failure among all nodes, or those of --without")
@click.argument("name", metavar="[TASK|SERVICE|STACK|NODE]", required=False)
@pass_settings
def why(settings: Settings, format_: str, without: Sequence[str], drained: bool, each: bool, name: str | None) -> None:
    if drained and (each or not without):
        raise click.UsageError("--drained requires --without, and cannot be combined with --each")
    if name is None and not (without or each):
        raise click.UsageError("Missing argument 'TASK|SERVICE|STACK|NODE'.")
    if name is None:
        report = query_with(connect(settings), lambda client: _predict(client, without, drained=drained, each=each))
        _echo_prediction(report, format_, each=each)
    elif without or each:
        raise click.UsageError(f"unexpected argument {name!r}: put --without before each node's name")
    else:
        _explain(settings, name, format_)


async def _predict(client: ControlClient, names: Sequence[str], *, drained: bool, each: bool) -> NodeLossReport:
    nodes = [await client.node(name) for name in names]
    echo_warnings(
        f"node {name} is already down, and the services that this has stopped are left out: see `pyswarm service ls`."
        for name, node in zip(names, nodes, strict=True)
        if node.status.state is NodeState.DOWN
    )
    if drained:
        specs = {node.id: replace(node.spec, availability=Availability.DRAIN, role=Role.WORKER) for node in nodes}
        return await predict_loss(client, change_request(specs))
    return await predict_loss(client, ExplainNodeLossRequest(nodes=[node.id for node in nodes], each=each))


def _echo_prediction(report: NodeLossReport, format_: str, *, each: bool) -> None:
    if format_:
        echo_formatted(format_, json.decode(json.encode(report)))
    else:
        click.echo(single_points_text(report) if each else loss_text(report.losses[0], now=report.now))
    if report.unchecked_nodes:
        echo_warnings([f"{unchecked_text(report)}. Select nodes with --without."])


def _explain(settings: Settings, name: str, format_: str) -> None:
    try:
        explanation = query_with(connect(settings), lambda client: client.explain(name))
    except NoLeader as error:
        waits = "Until then, writes to a volume with `standby: sync` wait if it has lost its standby."
        raise NoLeader(error.message, remedy=f"{error.remedy} {waits}") from error
    if format_:
        echo_formatted(format_, MessageToDict(explanation, preserving_proto_field_name=True))
    else:
        click.echo(explanation_text(explanation, now=SYSTEM_CLOCK.now()))
