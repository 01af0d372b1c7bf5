"""`pyswarm notify …`: manage the destinations of notifications and heartbeats, and silences."""

import sys
from collections.abc import Sequence
from functools import partial

import click

from pyswarm.cli.client.monitoring.notifications import NotificationsClient, connect_notifications
from pyswarm.cli.client.monitoring.silences import SilencesClient, connect_silences
from pyswarm.cli.client.run import query_with, run_with
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    change_each,
    collect_failures,
    echo_each_failure,
    echo_list,
    echo_stderr,
    format_option,
    quiet_option,
)
from pyswarm.cli.input_files import read_text
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.destinations import (
    DESTINATION_COLUMNS,
    SILENCE_COLUMNS,
    destination_row,
    silence_confirmation,
    silence_row,
)
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.values.units import parse_long_duration
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, PermissionDenied
from pyswarm.proto.model.notifications import SEVERITIES

notify = CommandGroup("notify", help="Manage notifications by mail, chat and webhook.")


@notify.command(
    help="Add a destination for notifications. URL is a webhook's https:// URL, also one of Slack, Discord or Teams, "
    "or mailtos://USER:PASSWORD@SMTP_HOST?from=ADDRESS&to=ADDRESS, ntfys://HOST/TOPIC, tgram://BOT_TOKEN/CHAT_ID or "
    "matrixs://TOKEN@HOST/!ROOM_ID. Without URL, it is read from a prompt or standard input, which keeps it out of "
    "the shell's history."
)
@click.option("--heartbeat", is_flag=True, help="Request URL every minute, so that a monitor notices a dead cluster")
@click.option(
    "--min-severity", type=click.Choice(SEVERITIES), help="Only send alerts of at least this severity (default: all)"
)
@click.argument("name")
@click.argument("url", default="-")
@pass_settings
def add(settings: Settings, heartbeat: bool, min_severity: str | None, name: str, url: str) -> None:
    if "://" in name:
        raise InvalidArgument("the destination needs a name before its URL", remedy="Run `pyswarm notify add NAME`.")
    if url == "-":
        url = click.prompt("URL", hide_input=True, err=True) if sys.stdin.isatty() else read_text("-")
    if not url.strip():
        raise InvalidArgument("the URL is empty", remedy="Give it after the name, or on standard input.")
    request = partial(
        NotificationsClient.add, name=name, url=url, minimum_severity=min_severity or "", is_heartbeat=heartbeat
    )
    run_with(connect_notifications(settings), request)
    click.echo(name)
    echo_stderr(f"Check that it works: `pyswarm notify test {name}`.")


@notify.command("ls", help="List destinations and their last delivery.")
@format_option
@quiet_option
@pass_settings
def list_destinations(settings: Settings, format_: str, quiet: bool) -> None:
    destinations = query_with(connect_notifications(settings), NotificationsClient.destinations)
    now = SYSTEM_CLOCK.now()
    rows = [destination_row(destination, now=now) for destination in destinations]
    echo_list(rows, DESTINATION_COLUMNS, format_=format_, quiet=quiet, id_key="Name")


@notify.command("rm", help="Remove one or more destinations.")
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@pass_settings
def remove(settings: Settings, names: Sequence[str]) -> None:
    change_each(connect_notifications(settings), names, NotificationsClient.remove)


@notify.command(help="Resume destinations that `pyswarm restore` has paused.")
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@pass_settings
def resume(settings: Settings, names: Sequence[str]) -> None:
    change_each(connect_notifications(settings), names, NotificationsClient.resume)


@notify.command("test", help="Send a test message from the leader. Without NAME, test every destination.")
@click.argument("names", metavar="[NAME...]", nargs=-1)
@pass_settings
def send_test(settings: Settings, names: Sequence[str]) -> None:
    async def test_one(client: NotificationsClient, name: str) -> None:
        destination = await client.test(name)
        if destination.is_paused:
            raise FailedPrecondition(f"destination {name} is {destination.error}", remedy=destination.remedy)
        if destination.error:
            raise FailedPrecondition(f"delivery to {name} failed: {destination.error}", remedy=destination.remedy)
        click.echo(f"{name}: delivered")

    async def test_all(client: NotificationsClient) -> None:
        selected = names or [destination.name for destination in await client.destinations()]
        if not selected:
            raise FailedPrecondition("there are no destinations", remedy="Add one: `pyswarm notify add NAME`.")
        failures = await collect_failures(selected, partial(test_one, client))
        # A user who may not test is refused in the same words for every destination.
        refusals = [error for error in failures if isinstance(error, PermissionDenied)]
        echo_each_failure([error for error in failures if error not in refusals[1:]])

    run_with(connect_notifications(settings), test_all)


@notify.command(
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
