"""Start, restart and remove a project's deployed services. Nothing is deployed; stopping.py stops them."""

from collections.abc import Sequence

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.library.optimistic_update import update_with_retry
from pyswarm.cli.library.projects.running.members import members_of
from pyswarm.cli.library.projects.running.selected import Selection, require_deployed, selected_members
from pyswarm.cli.library.up.plan import DeployedStack, read_stack
from pyswarm.common.specs.quotas import default_warnings
from pyswarm.proto.model.objects import Service


async def read_selection(
    client: ControlClient, selection: Selection, *, verb: str = "", optional_keys: Sequence[str] = ()
) -> tuple[DeployedStack, set[str]]:
    """Return the stack and the selected services. With a `verb`, raise FailedPrecondition if one is not deployed."""
    stack = await read_stack(client, selection.stack)
    members = selected_members(replace(selection, keys=(*selection.keys, *optional_keys)), stack.rows)
    keys, names = {member.key for member in members}, {member.row.spec.name for member in members}
    if verb == "restart" and stack.rows and not (members or selection.keys):
        others = ", ".join(member.key for member in members_of(selection.stack, stack.rows))
        echo_warnings([f"nothing was restarted: no active profile has {others}\nName the services, or add --profile."])
    elif verb:
        require_deployed(selection, members, verb=verb)
    echo_warnings(
        f"{member.key} is affected too, because services that share a network run in one task"
        for member in members_of(selection.stack, stack.rows)
        if member.row.spec.name in names and member.key not in keys
    )
    return stack, names


async def _start_again(client: ControlClient, service: Service) -> None:
    """A restart is no deployment: the stack's record stays, and the next `up` finds nothing to change."""
    name = service.spec.name
    if service.is_stopped:
        await client.set_stopped(service, is_stopped=False)
        click.echo(f"Starting service {name}")
        return

    written = await update_with_retry(lambda: client.service(service.id), client.restart_service)
    echo_warnings(default_warnings(stored=service.spec, requested=service.spec, written=written.spec))
    if written.spec.schedule is None:
        click.echo(f"Restarting service {name}")
    else:
        run = written.job_status.iteration
        click.echo(f"Started run {run} of job {name}. It continues in the background: see `pyswarm why {name}`.")
