"""`pyswarm stack history` and `stack diff`. They only read, and so load less than the commands in releases.py."""

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import query_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_list, echo_stderr, format_option, quiet_option
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.releases import RELEASE_COLUMNS, diff_lines, release_row
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.releases import describe_hand_changes, describe_lock

RELEASE_NUMBER = click.IntRange(min=1, max=2**63 - 1)


@click.command(cls=Command, help="List a stack's releases. A star marks the current one.")
@format_option
@quiet_option
@click.argument("name", metavar="STACK")
@pass_settings
def history(settings: Settings, format_: str, quiet: bool, name: str) -> None:
    stack = query_with(connect(settings), lambda client: client.releases.history(name))
    now = SYSTEM_CLOCK.now()
    rows = [release_row(each, is_current=each.number == stack.current, now=now) for each in reversed(stack.releases)]
    echo_list(rows, RELEASE_COLUMNS, format_=format_, quiet=quiet, id_key="Number")

    if format_ or quiet:
        return
    if changes := list(describe_hand_changes(stack.changed_services)):
        click.echo("\n".join(("", "Changed by hand since:", *(escape_line(f"  {line}") for line in changes))))
    if stack.lock is not None:
        click.echo("\n" + escape_line(f"The {describe_lock(name, stack.lock)}"))


@click.command(
    cls=Command,
    help="Compare two releases, or one with what runs. OLD is the current release by default. Secrets and the values "
    "of variables are not shown.",
)
@click.argument("name", metavar="STACK")
@click.argument("old", metavar="[OLD]", type=RELEASE_NUMBER, required=False)
@click.argument("new", metavar="[NEW]", type=RELEASE_NUMBER, required=False)
@pass_settings
def diff(settings: Settings, name: str, old: int | None, new: int | None) -> None:
    objects = query_with(connect(settings), lambda client: client.releases.diff(name, old or 0, new or 0))
    for each in objects:
        click.echo("\n".join(diff_lines(each.kind, each.name, each.action, each.differences)))
    if not objects:
        echo_stderr("No differences.")
