"""`pyswarm unlock` and `pyswarm unlock-key`: unlock a restarted manager in an autolocked cluster.

The key is never an argument, because arguments are visible to every user of the machine.
"""

import sys

import click

from pyswarm.cli.client.local.local_only import require_local_node
from pyswarm.cli.client.local.supervisor import ask
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.input_files import decode_token
from pyswarm.cli.library.membership.autolock import read_unlock_key
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.membership import how_to_unlock
from pyswarm.common.pki.unlock_key import parse_unlock_key

UNLOCK_TIMEOUT_SECONDS = 90.0


@click.command(
    cls=Command, help="Unlock this node's manager. The unlock key is read from a prompt, or from standard input."
)
@pass_settings
def unlock(settings: Settings) -> None:
    require_local_node(settings)
    key = _read_key()
    parse_unlock_key(key)
    run(ask(settings, "unlock", timeout_seconds=UNLOCK_TIMEOUT_SECONDS, say=echo_stderr, key=key.strip()))


def _read_key() -> str:
    """Read the key; on a terminal, without echo."""
    if _is_terminal():
        return str(click.prompt("Enter unlock key", hide_input=True))
    return decode_token(sys.stdin.buffer.readline()).rstrip("\ufffd\r")  # readline splits a UTF-16 newline in two


def _is_terminal() -> bool:
    return sys.stdin.isatty()


@click.command("unlock-key", cls=Command, help="Show or rotate the unlock key.")
@click.option("--rotate", is_flag=True, help="Rotate the unlock key; running managers switch to it automatically")
@click.option("-q", "--quiet", is_flag=True, help="Only display the key")
@pass_settings
def unlock_key(settings: Settings, rotate: bool, quiet: bool) -> None:
    key = run(read_unlock_key(settings, rotate=rotate))
    if quiet:
        click.echo(key)
        return
    if rotate:
        click.echo("Successfully rotated manager unlock key.\n")
    click.echo(how_to_unlock(key))
