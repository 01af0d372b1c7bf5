"""Find the project that a verb of `pyswarm compose` means, and the deployed services that its short names stand for."""

import os
from collections.abc import Collection, Sequence

import click
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.names import NAME_VARIABLE
from pyswarm.cli.compose.conventions.shared_namespaces import running_services
from pyswarm.cli.compose.reader import did_you_mean
from pyswarm.cli.compose.trees import services_of
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project
from pyswarm.cli.library.projects.running.exits import is_main_container
from pyswarm.cli.library.projects.running.members import Member, member_by_name, members_of
from pyswarm.cli.library.projects.selection import with_referenced
from pyswarm.cli.library.projects.volumes.takeover import check_own
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, InvalidStackFile, NotFound

services_argument = click.argument("services", metavar="[SERVICE...]", nargs=-1)
index_option = click.option(
    "--index", type=click.IntRange(min=0), default=0, metavar="N", help="Number of the replica, if there are several"
)


class Selection(Struct, frozen=True):
    """The stack, and the services that the user has named; none stands for all.

    `project` is None if only a name was given. `is_named` is true if the user gave the name.
    """

    stack: str
    project: Project | None
    keys: Sequence[str]
    is_named: bool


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


def selected_members(selection: Selection, rows: Sequence[ServiceRow], *, with_orphans: bool = False) -> list[Member]:
    """Without keys, a Compose file selects the services of its active profiles, and `with_orphans` all others too.

    Raises NotFound for a key that is neither defined nor deployed, and FailedPrecondition for another project's stack.
    """
    stack, project = selection.stack, selection.project
    if project is not None and not selection.is_named:
        check_own(project, [row.spec for row in rows])
    members = {member.key: member for member in members_of(stack, rows)}
    owners = running_services(project) if project else {}
    for key in (*owners, *selection.keys):
        if key not in members and (member := member_by_name(stack, rows, key, owners.get(key, key))):
            # It may already be listed under the name of its service.
            members = {k: m for k, m in members.items() if (m.row, m.container) != (member.row, member.container)}
            members[key] = member
    _check_keys(stack, selection.keys, {*members, *owners}, project)
    keys = selection.keys or (members if with_orphans or project is None else owners)
    return [members[key] for key in sorted(members.keys() & keys)]


def require_deployed(selection: Selection, members: Sequence[Member], *, verb: str) -> None:
    """Raise FailedPrecondition unless there are members, and one for each service that the user has named."""
    keys = {member.key for member in members}
    if not members or not keys.issuperset(selection.keys):
        missing = next((f'service "{key}"' for key in selection.keys if key not in keys), f"project {selection.stack}")
        raise FailedPrecondition(f"{missing} has no container to {verb}", remedy="Deploy it with `pyswarm compose up`.")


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
    _check_keys(project.name, keys, services, project)
    selected = with_referenced(project, keys) if with_dependencies else keys
    return project, [key for key in services if key in selected or not keys]


def _check_keys(stack: str, keys: Sequence[str], known: Collection[str], project: Project | None) -> None:
    for key in (key for key in keys if key not in known):
        names = {*known, *(project.inactive_services if project else ())}
        remedy = did_you_mean(key, names) if names else f"Project {stack} has none: see `pyswarm compose ls -a`."
        short = key.removeprefix(f"{stack}_")
        raise NotFound(f"no such service: {key}", remedy=f"Did you mean {short}?" if short in names else remedy)
