"""`pyswarm notify silence`: hold back notifications for a while."""

import click

from pyswarm.cli.client.run import query_with, run_with
from pyswarm.cli.client.silences import SilencesClient, connect_silences
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands.shared import echo_list, format_option
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.cli.view.cluster.silences import SILENCE_COLUMNS, silence_confirmation, silence_row
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.values.units import parse_long_duration


@click.command(
    cls=Command,
    help="Hold back notifications for a while. TARGET is a rule, or a node, service, stack, volume, backup target or "
    "host. Without TARGET, all alerts are silenced. An alert that outlasts its silence is then sent.",
)
@click.option("--for", "duration", metavar="DURATION", help="How long the silence lasts, such as 2h or 7d")
@click.option("--end", is_flag=True, help="End the silence now")
@click.option("--list", "is_listing", is_flag=True, help="List the silences")
@format_option
@click.argument("target", default="")
@pass_settings
def silence(settings: Settings, duration: str | None, end: bool, is_listing: bool, format_: str, target: str) -> None:
    if (duration is not None) + end + is_listing != 1:
        raise click.UsageError("give exactly one of --for DURATION, --end and --list")
    if is_listing and target:
        raise click.UsageError("--list takes no TARGET")
    if duration is not None:
        seconds = parse_long_duration(duration)
        response = run_with(connect_silences(settings), lambda client: client.set(target, duration_seconds=seconds))
        click.echo(silence_confirmation(response))
    elif end:
        run_with(connect_silences(settings), lambda client: client.end(target))
        click.echo(f"Ended the silence of {'all alerts' if target in ('', '*') else target}.")
    else:
        silences, now = query_with(connect_silences(settings), SilencesClient.silences), SYSTEM_CLOCK.now()
        rows = [silence_row(item, now=now) for item in silences]
        echo_list(rows, SILENCE_COLUMNS, format_=format_, quiet=False, id_key="Target")
