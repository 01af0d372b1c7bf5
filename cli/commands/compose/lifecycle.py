"""`pyswarm compose stop`, `start`, `restart` and `rm`. They deploy nothing, and wait for their result."""

import sys
from collections.abc import Collection, Sequence
from functools import partial

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.run import run_with, with_client
from pyswarm.cli.command_classes import Command, all_of
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.compose.options import (
    accepts,
    check_timeout,
    discard_writes_option,
    group_options,
    timeout_option,
)
from pyswarm.cli.commands.compose.questions import confirm_discarding
from pyswarm.cli.commands.compose.selection import select, services_argument
from pyswarm.cli.commands.confirmation import yes_option
from pyswarm.cli.commands.following import TerminalProgress, background_wait, run_and_follow
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.flags.waiting import wait_options, wait_timeout_option
from pyswarm.cli.library.projects.running.selected import Selection
from pyswarm.cli.library.projects.selection import with_restarted_dependents
from pyswarm.cli.library.up.lifecycle import (
    read_selection,
    remove_services,
    restart_services,
    start_services,
)
from pyswarm.cli.library.up.plan import DeployedStack
from pyswarm.cli.library.up.stopping import has_ended, stop_services
from pyswarm.cli.library.up.written_files import continuing_service_ids, describe_writes
from pyswarm.cli.library.waits.services import follow
from pyswarm.cli.progress.reporter import Reporter
from pyswarm.cli.settings import Settings

_stop_options = all_of(timeout_option, yes_option, discard_writes_option)


@click.command(cls=Command, help="Stop services, and keep them and their data. `start` or `up` starts them again.")
@_stop_options
@services_argument
@pass_settings
def stop(settings: Settings, timeout: int | None, yes: bool, discard_writes: bool, services: Sequence[str]) -> None:
    selection = select(group_options(), services)
    stack, names = run_with(connect(settings), lambda client: read_selection(client, selection))
    # What has ended by itself stays as it is, so that `start` does not repeat a completed step.
    names = {name for name in names if not (stack.states[name].has_completed or stack.states[name].has_given_up)}
    _check_may_stop(settings, stack, names, timeout=timeout, discard_writes=discard_writes or yes, keeps_files=True)
    if not names:
        echo_stderr(f"Project {selection.stack} has nothing to stop.")
    run_with(connect(settings), lambda client: stop_services(client, stack.services, names, TerminalProgress()))


@click.command(
    cls=Command,
    help="Start stopped services, with the replicas that they had. Their dependencies and failed services are started "
    "too. A completed step runs again only if it is named.",
)
@wait_options("the services are up")
@services_argument
@pass_settings
def start(settings: Settings, detach: bool, services: Sequence[str]) -> None:
    selection = select(group_options(), services)

    async def start_selected(client: ControlClient) -> None:
        wait = None if detach else partial(_wait, client, selection)
        await start_services(settings, client, selection, report=click.echo, wait=wait)

    run_and_follow(with_client(connect(settings), start_selected), status_command="pyswarm compose ps -a")


@click.command(
    cls=Command,
    help="Restart services as they are deployed. Edits need `up`. A job or a completed step runs only if it is named.",
)
@_stop_options
@click.option("--no-deps", is_flag=True, help="Do not restart the services that depend on these with `restart: true`")
@wait_timeout_option
@services_argument
@pass_settings
def restart(
    settings: Settings, timeout: int | None, yes: bool, discard_writes: bool, no_deps: bool, services: Sequence[str]
) -> None:
    selection = select(group_options(), services)
    dependents = with_restarted_dependents(selection.project, services) if selection.project and not no_deps else []
    stack, names = run_with(
        connect(settings), lambda client: read_selection(client, selection, verb="restart", optional_keys=dependents)
    )
    if not services:
        jobs = {service.spec.name for service in stack.services if service.spec.mode.is_job and not service.is_stopped}
        names = {name for name in names - jobs if not stack.states[name].has_completed}
    _check_may_stop(settings, stack, names, timeout=timeout, discard_writes=discard_writes or yes, keeps_files=True)

    async def restart_selected(client: ControlClient) -> None:
        wait = partial(_wait, client, selection)
        await restart_services(settings, client, selection, stack, names, report=click.echo, wait=wait)

    run_and_follow(
        with_client(connect(settings), restart_selected),
        status_command="pyswarm compose ps -a",
        advice="Services that are not listed above are not restarted.",
    )


@click.command("rm", cls=Command, help="Remove services that are stopped or have ended. Their data stays.")
@click.option("-f", "--force", is_flag=True, help="Do not ask before removing the services")
@click.option("-s", "--stop", "stops", is_flag=True, help="Stop and remove running services too")
@click.option("-v", "--volumes", is_flag=True, expose_value=False, help="No effect: `up -V` renews anonymous volumes")
@click.option("-a", "--all", is_flag=True, hidden=True, expose_value=False)
@yes_option
@discard_writes_option
@services_argument
@pass_settings
def remove(
    settings: Settings, force: bool, stops: bool, yes: bool, discard_writes: bool, services: Sequence[str]
) -> None:
    selection = select(group_options(), services)
    stack, names = run_with(connect(settings), lambda client: read_selection(client, selection))
    names = {name for name in names if stops or has_ended(stack, name)}
    if not names:
        echo_stderr("No stopped containers")
        return
    if not (force or yes) and not accepts(
        f"going to remove {', '.join(sorted(names))}",
        "Are you sure?",
        remedy="There is no terminal to confirm it: add --force.",
    ):
        return
    _check_may_stop(settings, stack, names, timeout=None, discard_writes=discard_writes or yes, keeps_files=False)

    async def remove_selected(client: ControlClient) -> None:
        await remove_services(client, selection.stack, names, TerminalProgress(), stops=stops, report=click.echo)

    run_with(connect(settings), remove_selected)


def _check_may_stop(
    settings: Settings,
    stack: DeployedStack,
    names: Collection[str],
    *,
    timeout: int | None,
    discard_writes: bool,
    keeps_files: bool,
) -> None:
    """Refuse to kill a program sooner than the user allows, and ask before files are lost with their tasks."""
    services = [service for service in stack.services if service.spec.name in names]
    check_timeout(services, timeout)
    if not discard_writes:
        continuing_ids = continuing_service_ids(stack.tasks) if keeps_files else set()
        writes = run_with(connect(settings), lambda client: describe_writes(client, services, continuing_ids))
        echo_warnings(writes.warnings)
        if writes.losses:
            confirm_discarding(writes.losses)


async def _wait(client: ControlClient, selection: Selection, before: DeployedStack, names: Sequence[str]) -> None:
    """Wait as `up` does. Raises FailedPrecondition if a service does not come up."""
    if goals := [replace(before.states[name].goal, accepts_paused_update=True) for name in names]:
        async with background_wait():
            echo_warnings(await follow(client, goals, Reporter(sys.stdout, is_quiet=False).show, stack=selection.stack))
