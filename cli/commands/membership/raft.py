"""`pyswarm raft …`: show Raft status, and rotate the key that encrypts the Raft data on disk."""

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.run import run_with
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_formatted, format_option
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.raft import raft_json, raft_text, why_no_quorum
from pyswarm.proto.errors import Unavailable

raft = CommandGroup("raft", help="Show Raft status and rotate its encryption key.")


@raft.command(help="Show Raft status: quorum, leader and each manager's state. Fails if the managers have no quorum.")
@format_option
@pass_settings
def status(settings: Settings, format_: str) -> None:

    report = raft_json(run_with(connect(settings), ControlClient.raft_status))
    if format_:
        echo_formatted(format_, report)
    else:
        click.echo(raft_text(report))
    if (problem := why_no_quorum(report)) is not None:
        cause, remedy = problem
        raise Unavailable(cause, remedy=remedy)


@raft.command(
    "rotate-key",
    help="Rotate the key that encrypts this manager's data on disk. Files written from now on use the new key.",
)
@pass_settings
def rotate_key(settings: Settings) -> None:

    older_keys = run_with(connect(settings), ControlClient.rotate_data_key)
    click.echo("Successfully rotated this manager's data key.")
    click.echo(f"Older keys kept until the files encrypted with them are replaced: {older_keys}.", err=True)
