"""Start, restart and remove a project's deployed services. Nothing is deployed; stopping.py stops them."""

from collections.abc import Awaitable, Callable, Collection, Sequence

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.library.optimistic_update import update_with_retry
from pyswarm.cli.library.progress import Progress
from pyswarm.cli.library.projects.running.members import check_not_paused, members_of
from pyswarm.cli.library.projects.running.selected import Selection, require_deployed, selected_members
from pyswarm.cli.library.projects.selection import in_dependency_order
from pyswarm.cli.library.projects.volumes.image_volumes import Origins, replica_volumes
from pyswarm.cli.library.up.plan import DeployedStack, read_stack
from pyswarm.cli.library.up.stopping import has_ended, stop_services
from pyswarm.cli.library.up.undeployed import warn_of_undeployed_files
from pyswarm.cli.settings import Settings
from pyswarm.common.specs.quotas import default_warnings
from pyswarm.common.specs.start_dependencies import with_dependencies
from pyswarm.proto.model.objects import Service

Report = Callable[[str], None]
"""Receives a line for each service that has been changed."""

Wait = Callable[[DeployedStack, Sequence[str]], Awaitable[None]]
"""Waits until these services are up. It is given the stack as it was before their change."""


async def start_services(
    settings: Settings, client: ControlClient, selection: Selection, *, report: Report, wait: Wait | None
) -> None:
    """Also start their dependencies, and failed services. A completed step runs again only if it is named."""
    stack, named = await read_selection(client, selection, verb="start")
    names = with_dependencies(list(stack.specs.values()), named) & stack.specs.keys()
    check_not_paused(stack.tasks, names)
    started = []
    for service in (service for group in in_dependency_order(stack.services, names) for service in group):
        name, state = service.spec.name, stack.states[service.spec.name]
        if service.is_stopped or state.has_given_up or (state.has_completed and selection.keys and name in named):
            await _start_again(client, service, report)
        elif state.is_settled:
            continue
        started.append(name)
    await warn_of_undeployed_files(settings, client, selection.project, started)
    if wait is not None:
        await wait(stack, started)


async def restart_services(
    settings: Settings,
    client: ControlClient,
    selection: Selection,
    stack: DeployedStack,
    names: Collection[str],
    *,
    report: Report,
    wait: Wait,
) -> None:
    """Restart them in the order of their dependencies. `stack` is the state before."""
    await warn_of_undeployed_files(settings, client, selection.project, names)
    for group in in_dependency_order(stack.services, names):
        before = await read_stack(client, selection.stack)
        for service in group:
            await _start_again(client, service, report)
        awaited = [service.spec.name for service in group if service.is_stopped or not service.spec.schedule]
        await wait(before, awaited)
    # Others may have exited when they lost their connections.
    after = await read_stack(client, selection.stack)
    working = [name for name, state in stack.states.items() if state.is_settled and name in after.states]
    await wait(after, [name for name in working if not after.states[name].is_settled])


async def remove_services(
    client: ControlClient, stack: str, names: set[str], progress: Progress, *, stops: bool, report: Report
) -> None:
    """Remove those that have ended, or with `stops` all. Their data stays."""
    current = await read_stack(client, stack)  # a service may have been started during the question
    removed = [name for name in names & current.states.keys() if stops or has_ended(current, name)]
    await stop_services(client, current.services, [name for name in removed if not has_ended(current, name)], progress)
    for service in (service for service in current.services if service.spec.name in removed):
        await client.remove_service(service.id)
        report(f"Removing service {service.spec.name}")
        if replica_volumes(service.spec, Origins()):
            problem = f"unlike under Docker Compose, {service.spec.name} gets its anonymous volumes back with `up`"
            notices.warn(problem, remedy="For empty ones, run `pyswarm compose up -V SERVICE`.")


async def read_selection(
    client: ControlClient, selection: Selection, *, verb: str = "", optional_keys: Sequence[str] = ()
) -> tuple[DeployedStack, set[str]]:
    """Return the stack and the selected services. With a `verb`, raise FailedPrecondition if one is not deployed."""
    stack = await read_stack(client, selection.stack)
    members = selected_members(replace(selection, keys=(*selection.keys, *optional_keys)), stack.rows)
    keys, names = {member.key for member in members}, {member.row.spec.name for member in members}
    if verb == "restart" and stack.rows and not (members or selection.keys):
        others = ", ".join(member.key for member in members_of(selection.stack, stack.rows))
        notices.warn(f"nothing was restarted: no active profile has {others}\nName the services, or add --profile.")
    elif verb:
        require_deployed(selection, members, verb=verb)
    notices.warn_each(
        f"{member.key} is affected too, because services that share a network run in one task"
        for member in members_of(selection.stack, stack.rows)
        if member.row.spec.name in names and member.key not in keys
    )
    return stack, names


async def _start_again(client: ControlClient, service: Service, report: Report) -> None:
    """A restart is no deployment: the stack's record stays, and the next `up` finds nothing to change."""
    name = service.spec.name
    if service.is_stopped:
        await client.set_stopped(service, is_stopped=False)
        report(f"Starting service {name}")
        return

    written = await update_with_retry(lambda: client.service(service.id), client.restart_service)
    notices.warn_each(default_warnings(stored=service.spec, requested=service.spec, written=written.spec))
    if written.spec.schedule is None:
        report(f"Restarting service {name}")
    else:
        run = written.job_status.iteration
        report(f"Started run {run} of job {name}. It continues in the background: see `pyswarm why {name}`.")
