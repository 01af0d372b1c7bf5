"""`pyswarm compose pause` and `unpause`: freeze and thaw the containers of services, through the relay."""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.relay import RelayClient
from pyswarm.cli.client.run import run_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.compose.options import group_options
from pyswarm.cli.commands.compose.selection import find_tasks, main_members, select, services_argument
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.library.projects.running.selected import Selection
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.logs import task_name
from pyswarm.cli.view.services.project_containers import container_state
from pyswarm.common.rules.tasks.pausing import is_paused
from pyswarm.proto.errors import FailedPrecondition, Unavailable
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1.relay_pb2 import RelayRequest

_POLL_SECONDS: Final = 0.1
_CHANGE_SECONDS_MAX: Final = 60.0


@click.command(cls=Command, help="Freeze the processes of services. They get no new connections until `unpause`.")
@services_argument
@pass_settings
def pause(settings: Settings, services: Sequence[str]) -> None:
    run_with(connect(settings), partial(_change_all, selection=select(group_options(), services), pauses=True))


@click.command(cls=Command, help="Let paused services continue.")
@services_argument
@pass_settings
def unpause(settings: Settings, services: Sequence[str]) -> None:
    run_with(connect(settings), partial(_change_all, selection=select(group_options(), services), pauses=False))


async def _change_all(client: ControlClient, *, selection: Selection, pauses: bool) -> None:
    verb, states = ("pause", ("running", "paused")) if pauses else ("unpause", ("paused",))
    members, listing = await find_tasks(client, selection)
    ids = {member.row.service.id for member in main_members(selection, members, verb=verb)}
    tasks = [task for task in listing.tasks if task.service_id in ids and container_state(task) in states]
    for task in tasks if pauses else ():
        if is_paused(task.status) or task.state is TaskState.STARTING:
            problem = (
                f"{task_name(task, listing)} is {'already paused' if is_paused(task.status) else 'still starting'}"
            )
            raise FailedPrecondition(problem, remedy="Nothing was changed. `pyswarm compose ps` shows the states.")
    for task in tasks:
        try:
            async with asyncio.timeout(_CHANGE_SECONDS_MAX):
                await _change(client, task.id, pauses=pauses)
        except TimeoutError:
            problem = f"the node of {task_name(task, listing)} did not confirm the {verb}"
            raise Unavailable(problem, remedy="`pyswarm compose ps` shows the states.") from None
        click.echo(f"{verb.title()}d {task_name(task, listing)}")
    if not tasks:
        echo_stderr(f"Project {selection.stack} has nothing to {verb}.")
    elif pauses:
        echo_stderr("Paused containers count as not ready: they get no new connections, and can raise alerts.")


async def _change(client: ControlClient, task_id: str, *, pauses: bool) -> None:
    """Return once the managers know of the change, so that the next command sees it."""
    request = RelayRequest(target=task_id, pause=True) if pauses else RelayRequest(target=task_id, unpause=True)
    async with RelayClient(client.channel).open(request) as stream:
        await anext(stream.outputs(), None)

    while True:
        tasks = (await client.tasks(ids=[task_id])).tasks
        if all(is_paused(task.status) == pauses for task in tasks if task.is_live):
            return
        await asyncio.sleep(_POLL_SECONDS)
