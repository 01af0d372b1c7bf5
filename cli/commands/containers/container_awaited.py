"""Find a container that may still be to come: its task is on this node, which pulls its image or starts it."""

import asyncio
from collections.abc import Mapping
from typing import NamedTuple

from pyswarm.cli.client.containers import ContainersClient
from pyswarm.cli.commands.shared import say
from pyswarm.cli.settings import Settings
from pyswarm.proto.accepted_tasks import AcceptedTask, read_accepted_tasks
from pyswarm.proto.codec.docker.container_state import Seen
from pyswarm.proto.codec.name_resolution import (
    resolve,
    task_candidate,
)
from pyswarm.proto.container_lookup import TaskNotHere
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError, Unavailable

WAITING_SECONDS_MAX = 600.0
"""A large image over a slow line."""
LOOK_SECONDS = 0.2
"""The agent has no socket on which it could tell that a task has failed: its journal is read again."""


class Found(NamedTuple):
    id: str
    was_awaited: bool
    """It had not started when it was looked for."""


async def find_when_started(settings: Settings, client: ContainersClient, name: str) -> Found:
    """Return a container; that of a task which is still to start, once it has.

    Raises NotFound at once for a name that is nobody's, FailedPrecondition when the task ends without having started,
    Unavailable when it takes too long.
    """
    try:
        container = await client.get(name)
    except NotFound as error:
        tasks = read_accepted_tasks(settings.paths)
        task_id = error.task_id if isinstance(error, TaskNotHere) else _accepted_id(name, tasks)
        if task_id not in tasks:
            raise
    else:
        is_created = Seen(container).state == "created"
        if not is_created or container.config.restartable:
            return Found(container.id, was_awaited=is_created)
        task_id, tasks = container.id, read_accepted_tasks(settings.paths)
    if task_id in tasks:
        await _until_started(settings, client, tasks[task_id])
    return Found(task_id, was_awaited=True)


def _accepted_id(name: str, tasks: Mapping[str, AcceptedTask]) -> str:
    candidates = [task_candidate(each.task, None, None, former_name=each.service_name) for each in tasks.values()]
    match = resolve(name, candidates)
    return match.id if match else ""


async def _until_started(settings: Settings, client: ContainersClient, first: AcceptedTask) -> None:
    loop = asyncio.get_running_loop()
    deadline, task_id, has_said = loop.time() + WAITING_SECONDS_MAX, first.task.id, False
    accepted: AcceptedTask | None = first
    # The journal is read before the runtime is asked: a task that ran in between has a container that shows it.
    while not await client.has_started(task_id):
        if accepted is None or not accepted.is_coming:
            raise _never(first.name, accepted)
        if loop.time() >= deadline:
            raise Unavailable(
                f"task {first.name} has not started within {WAITING_SECONDS_MAX:g} s", remedy=_ask_why(task_id)
            )
        if not has_said:
            has_said = True
            say(f"Waiting for task {first.name} to start.")
        await asyncio.sleep(LOOK_SECONDS)
        accepted = read_accepted_tasks(settings.paths).get(task_id)


def _never(name: str, accepted: AcceptedTask | None) -> SwarmError:
    if accepted is None:
        return NotFound(f"task {name} was removed before it started", remedy="`pyswarm service ps` lists the others.")
    why = f": {accepted.status.err}" if accepted.status.err else ""
    return FailedPrecondition(
        f"task {name} has no running container, and gets none{why}", remedy=_ask_why(accepted.task.id)
    )


def _ask_why(task_id: str) -> str:
    return f"On a manager, `pyswarm why {task_id}` says more."
