"""Ask before a release overwrites what somebody has changed by hand."""

from collections.abc import Sequence

import click

from pyswarm.cli.commands.confirmation import ask, has_terminal
from pyswarm.common.printable import escape_text
from pyswarm.common.rules.releases import describe_overwriting
from pyswarm.proto.errors import FailedPrecondition


def confirm_overwriting(hand_changes: Sequence[str], *, flag: str) -> None:
    """Raises click.Abort if the user declines, and FailedPrecondition without a terminal."""
    risk = describe_overwriting(hand_changes)
    if has_terminal():
        click.echo(escape_text(risk[0].upper() + risk[1:]), err=True)

    remedy = f"Nothing was deployed. Make the same changes in the Compose file, or add {flag}."
    if not ask("Overwrite them?", refusal=FailedPrecondition(risk, remedy=remedy)):
        raise click.Abort
