"""Find the project that a verb of `pyswarm compose` means, and the deployed services that its short names stand for."""

import os
from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.compose.project.model import Project
from pyswarm.cli.compose.project.names import NAME_VARIABLE
from pyswarm.cli.compose.project.shared_namespaces import container_name_of, running_services
from pyswarm.cli.compose.reader import did_you_mean
from pyswarm.cli.projects.loading import ProjectOptions, load_project
from pyswarm.cli.projects.members import Member, members_of
from pyswarm.cli.projects.takeover import check_own
from pyswarm.cli.records import ServiceRow
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import InvalidArgument, InvalidStackFile, NotFound
from pyswarm.proto.model.spec import container_names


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
        remedy = f"{error.remedy}\n`pyswarm compose -p NAME` reads no files."
        raise type(error)(error.message, remedy=remedy.lstrip()) from error
    return Selection(project.name, project, keys, is_named=bool(options.name))


async def find_members(client: ControlClient, selection: Selection) -> list[Member]:
    """Return the selected services that are deployed. Raises like `selected_members`."""
    return selected_members(selection, await client.services(stack=selection.stack))


def selected_members(selection: Selection, rows: Sequence[ServiceRow]) -> list[Member]:
    """Without keys, a Compose file selects the services of its active profiles.

    Raises NotFound for a key that is neither defined nor deployed, and FailedPrecondition for another project's stack.
    """
    stack, project = selection.stack, selection.project
    if project is not None and not selection.is_named:
        check_own(project, [row.spec for row in rows])
    members = {member.key: member for member in members_of(stack, rows)}
    owners = running_services(project) if project else {}
    selected = []
    for key in dict.fromkeys(selection.keys or sorted(owners or members)):
        if member := members.get(key) or _by_name(stack, rows, key, owners.get(key, key)):
            selected.append(member)
        elif key not in owners:
            known = {*members, *owners, *(project.inactive_services if project else ())}
            remedy = did_you_mean(key, known) if known else f"Project {stack} has none."
            raise NotFound(f"no such service: {key}", remedy=remedy)
    return selected


def _by_name(stack: str, rows: Sequence[ServiceRow], key: str, owner: str) -> Member | None:
    """Find a service whose DNS aliases do not reveal its key, such as one on the host's network."""
    for row in rows:
        task = row.spec.task_template
        is_owner = row.spec.name == stack_service_name(stack, owner)
        if is_owner and task.companions and container_name_of(key) in container_names(task):
            return Member(key, row, container_name_of(key))
        if is_owner and key == owner:
            return Member(key, row, container_names(task)[0] if task.companions else "")
    return None
