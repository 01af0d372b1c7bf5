"""Ask the questions of `up`, `down` and `compose` on the terminal. Without one, each is an error that names a flag."""

from collections.abc import Sequence
from typing import Final

import click

from pyswarm.cli.commands.compose.options import NOTHING_CHANGED, NOTHING_DEPLOYED, accepts
from pyswarm.cli.commands.confirmation import has_terminal
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.library.projects.mounts import Upload
from pyswarm.cli.library.up.attempt import describe_uploads
from pyswarm.cli.library.up.conflicts import NAMED_MAX, Conflict, conflict_names
from pyswarm.cli.library.up.written_files import describe_loss
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import FailedPrecondition

_KEEP_DATA: Final = (
    "To go on using the data, write the earlier path in the Compose file. If that file has moved, also pass "
    "--project-directory with the directory that it was in."
)


def confirm_moves(moves: Sequence[str]) -> None:
    """Raises FailedPrecondition without a terminal, and ends the command if the user declines."""
    risk = "\n".join(("folders of the project seem to have moved:", *moves))
    if not accepts(risk, "Continue without that data?", remedy=f"{_KEEP_DATA} To start without it, add --empty-data."):
        raise click.ClickException(f"nothing was changed\n{_KEEP_DATA}")


def confirm_uploads(uploads: Sequence[Upload]) -> bool:
    return accepts(
        describe_uploads(uploads),
        "Upload it? Otherwise the volumes start empty",
        remedy="Add --empty-data to start with empty volumes, or --upload-data to copy the data.",
        outcome=NOTHING_DEPLOYED,
    )


def ask_about(conflicts: Sequence[Conflict]) -> dict[str, bool]:
    """Return whether the local version wins, by name. Raises FailedPrecondition without a terminal."""
    if not has_terminal():
        raise FailedPrecondition(
            f"both you and a program have changed {conflict_names(conflicts)}",
            remedy="Nothing was deployed. Add --prefer-local to deploy yours, in which case the node keeps a copy of "
            "the program's, or --prefer-cluster to leave the program's in place. The choice is remembered for each "
            "file. To compare them first: `pyswarm compose cp SERVICE:PATH NEW_NAME`.",
        )
    echo_stderr("The version that you do not choose is kept, and the choice is remembered for that file.")
    names = list(dict.fromkeys(conflict.name for conflict in conflicts))
    groups = {name: [name] for name in names} if len(names) <= NAMED_MAX else {conflict_names(conflicts): names}
    choices: dict[str, bool] = {}
    for text, group in groups.items():
        question = escape_line(f"Both you and a program have changed {text}. Use which version?")
        answer = click.prompt(question, type=click.Choice(["local", "cluster"]), err=True)
        choices |= dict.fromkeys(group, answer == "local")
    return choices


def confirm_discarding(writes: Sequence[str], *, outcome: str = NOTHING_CHANGED) -> None:
    """Raises FailedPrecondition without a terminal, and ends the command if the user declines."""
    keep = "To keep them, upgrade their nodes, or copy them first: `pyswarm service cp TASK:PATH .`."
    remedy = f"{keep} To discard them, add --discard-writes."
    if not accepts(describe_loss(writes), "Discard them?", remedy=remedy, outcome=outcome):
        raise click.ClickException(f"{outcome}\n{keep}")
