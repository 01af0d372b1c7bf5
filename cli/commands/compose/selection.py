"""Find the project that a verb of `pyswarm compose` means, and the deployed services that its short names stand for."""

import os
from collections.abc import Sequence

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.names import NAME_VARIABLE
from pyswarm.cli.compose.trees import services_of
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project
from pyswarm.cli.library.projects.running.exits import is_main_container
from pyswarm.cli.library.projects.running.members import Member
from pyswarm.cli.library.projects.running.selected import Selection, check_keys, selected_members
from pyswarm.cli.library.projects.selection import with_referenced
from pyswarm.cli.records import TaskList
from pyswarm.proto.errors import InvalidArgument, InvalidStackFile

services_argument = click.argument("services", metavar="[SERVICE...]", nargs=-1)
index_option = click.option(
    "--index", type=click.IntRange(min=0), default=0, metavar="N", help="Number of the replica, if there are several"
)


def select(options: ProjectOptions, keys: Sequence[str] = ()) -> Selection:
    """Read the project, unless `-p` alone names it, as Compose does. Raises InvalidStackFile, InvalidArgument."""
    if options.name and not options.files and not options.directory:
        return Selection(options.name, None, keys, is_named=True)
    try:
        project = load_project(replace(options, services=tuple(keys)))
    except (InvalidArgument, InvalidStackFile) as error:
        if not options.files and (name := os.environ.get(NAME_VARIABLE)):
            return Selection(name, None, keys, is_named=True)
        remedy = f"{error.remedy}\n`pyswarm compose -p NAME` reads no files; `pyswarm compose ls` lists the names."
        raise type(error)(error.message, remedy=remedy.lstrip()) from error
    return Selection(project.name, project, keys, is_named=bool(options.name))


async def find_tasks(
    client: ControlClient, selection: Selection, *, with_orphans: bool = False, one_offs: bool = False
) -> tuple[list[Member], TaskList]:
    """Return the selected services that are deployed, and their tasks. Raises like `selected_members`."""
    rows = await client.services(stack=selection.stack, one_offs=one_offs)
    members = selected_members(selection, rows, with_orphans=with_orphans)
    ids = list({member.row.service.id for member in members})
    return members, await client.tasks(service_ids=ids) if ids else TaskList((), {}, {}, {})


def main_members(selection: Selection, members: Sequence[Member], *, verb: str) -> list[Member]:
    """Leave sidecars out, with a warning. Raises InvalidArgument if the user has named one."""
    for member in (member for member in members if not is_main_container(member)):
        problem = f"`{verb}` does not apply to {member.key}, which shares a network and so runs as a sidecar"
        if member.key in selection.keys:
            raise InvalidArgument(problem, remedy="Name the service with which it shares the network.")
        echo_warnings([problem])
    return list(filter(is_main_container, members))


def load_services(
    options: ProjectOptions, keys: Sequence[str], *, with_dependencies: bool
) -> tuple[Project, list[str]]:
    """For the verbs that read only the files: return the project and the keys of the selected services.

    Raises NotFound, and like `load_project`.
    """
    project = load_project(replace(options, services=tuple(keys)))
    services = services_of(project.tree)
    check_keys(project.name, keys, services, project)
    selected = with_referenced(project, keys) if with_dependencies else keys
    return project, [key for key in services if key in selected or not keys]
