"""`pyswarm leave`: leave the cluster and delete its local state, optionally after draining this node."""

import click

from pyswarm.cli.client.local.local_only import require_inside_node, require_local_node
from pyswarm.cli.client.local.supervisor import ask
from pyswarm.cli.client.nodes.join import REPLY_TIMEOUT_SECONDS
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.flags.types import TIMEOUT
from pyswarm.cli.library.membership.leave import _local_volume_warnings, _prepare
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
    if drain or not force:
        run(_prepare(settings, drain_timeout, drains=drain, force=force))
    volume_warnings = _local_volume_warnings(settings.paths)  # read them first: leaving deletes their record
    reply = run(ask(settings, "leave", timeout_seconds=REPLY_TIMEOUT_SECONDS, say=echo_stderr, force=force))
    echo_warnings([*reply.get("warnings", ()), *volume_warnings])
    click.echo("Node left the swarm.")
