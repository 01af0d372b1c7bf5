"""Find the folders to which `up` would give a new volume, although their data is in another.

cli/library/projects/volumes/moved_folders.py decides.
"""

from contextlib import suppress
from pathlib import PurePath

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.stack_volumes import list_stack_volumes
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.names import normalized_name
from pyswarm.cli.library.projects.volumes.moved_folders import MovedFolder, folders_of_parents, moved_folders
from pyswarm.cli.library.up.plan import ProjectPlan
from pyswarm.proto.errors import PermissionDenied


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
