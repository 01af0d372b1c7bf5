"""Ask before `up` gives a new volume to a folder whose data is in another.

cli/library/projects/volumes/moved_folders.py decides.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import PurePath
from typing import Final

import click

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.stack_volumes import list_stack_volumes
from pyswarm.cli.commands.compose.options import accepts
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.names import normalized_name
from pyswarm.cli.library.projects.volumes.moved_folders import MovedFolder, folders_of_parents, moved_folders
from pyswarm.cli.library.up.plan import ProjectPlan
from pyswarm.proto.errors import PermissionDenied

_KEEP: Final = (
    "To go on using the data, write the earlier path in the Compose file. If that file has moved, also pass "
    "--project-directory with the directory that it was in."
)


async def describe_moves(client: ControlClient, project: Project, plan: ProjectPlan) -> list[str]:
    stack, existing, directory = project.name, plan.deployed_mounts.volumes, PurePath(project.directory)
    moves = moved_folders(stack, plan.specs, plan.deployed.specs, existing=existing, planned=plan.data_volumes)
    if not existing and stack == normalized_name(directory.name):
        moves += [
            move for move in folders_of_parents(stack, directory, plan.data_volumes) if await _exists(client, move)
        ]
    return list(map(str, moves))


async def _exists(client: ControlClient, move: MovedFolder) -> bool:
    with suppress(PermissionDenied):  # then that stack is not this user's project
        return any(volume.name == move.old_volume for volume in await list_stack_volumes(client, move.old_stack))
    return False


def confirm_moves(moves: Sequence[str]) -> None:
    """Raises FailedPrecondition without a terminal, and ends the command if the user declines."""
    risk = "\n".join(("folders of the project seem to have moved:", *moves))
    if not accepts(risk, "Continue without that data?", remedy=f"{_KEEP} To start without it, add --empty-data."):
        raise click.ClickException(f"nothing was changed\n{_KEEP}")
