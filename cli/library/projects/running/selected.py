"""Find the deployed services that a project's short names stand for (pure)."""

from collections.abc import Collection, Sequence

from msgspec import Struct

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.shared_namespaces import running_services
from pyswarm.cli.compose.reader import did_you_mean
from pyswarm.cli.library.projects.running.members import Member, member_by_name, members_of
from pyswarm.cli.library.projects.volumes.takeover import check_own
from pyswarm.cli.records import ServiceRow
from pyswarm.proto.errors import FailedPrecondition, NotFound


class Selection(Struct, frozen=True):
    """The stack, and the services that the user has named; none stands for all.

    `project` is None if only a name was given. `is_named` is true if the user gave the name.
    """

    stack: str
    project: Project | None
    keys: Sequence[str]
    is_named: bool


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
    check_keys(stack, selection.keys, {*members, *owners}, project)
    keys = selection.keys or (members if with_orphans or project is None else owners)
    return [members[key] for key in sorted(members.keys() & keys)]


def require_deployed(selection: Selection, members: Sequence[Member], *, verb: str) -> None:
    """Raise FailedPrecondition unless there are members, and one for each service that the user has named."""
    keys = {member.key for member in members}
    if not members or not keys.issuperset(selection.keys):
        missing = next((f'service "{key}"' for key in selection.keys if key not in keys), f"project {selection.stack}")
        raise FailedPrecondition(f"{missing} has no container to {verb}", remedy="Deploy it with `pyswarm compose up`.")


def check_keys(stack: str, keys: Sequence[str], known: Collection[str], project: Project | None) -> None:
    for key in (key for key in keys if key not in known):
        names = {*known, *(project.inactive_services if project else ())}
        remedy = did_you_mean(key, names) if names else f"Project {stack} has none: see `pyswarm compose ls -a`."
        short = key.removeprefix(f"{stack}_")
        raise NotFound(f"no such service: {key}", remedy=f"Did you mean {short}?" if short in names else remedy)
