"""`pyswarm leave`: leave the cluster and delete its local state, optionally after draining this node."""

import click

from pyswarm.cli.client.local.local_only import require_inside_node, require_local_node
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.flags.types import TIMEOUT
from pyswarm.cli.library.membership.leave import leave_cluster
from pyswarm.cli.settings import Settings


@click.command(cls=Command, help="Leave the cluster. Images and standalone containers are kept.")
@click.option(
    "-f", "--force", is_flag=True, help="Force this node to leave, even if it is a manager or has cluster volumes"
)
@click.option("--drain", is_flag=True, help="Move this node's tasks to other nodes first")
@click.option(
    "--drain-timeout",
    type=TIMEOUT,
    default=None,
    help="Leave after this long even if tasks remain, once cluster volumes have moved "
    "(default: the node's drain timeout, 5m)",
)
@pass_settings
def leave(settings: Settings, force: bool, drain: bool, drain_timeout: float | None) -> None:
    if drain_timeout is not None and not drain:
        raise click.UsageError("--drain-timeout requires --drain.")
    if drain_timeout is not None and drain_timeout < 0:
        raise click.BadParameter("must not be negative", param_hint="--drain-timeout")
    if drain:
        require_inside_node(settings, "--drain")
    require_local_node(settings)
    run(leave_cluster(settings, force=force, drains=drain, drain_seconds=drain_timeout))
    click.echo("Node left the swarm.")
