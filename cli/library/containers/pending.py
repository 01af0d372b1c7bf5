"""Find a container, waiting for it if its task is on this node but is still pulling its image or starting."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from msgspec import Struct, json
from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.tasks.containers import ContainersClient
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.container_lookup import TaskNotHere
from pyswarm.common.docker_api.container_state import ContainerView
from pyswarm.common.rules.names.reference_resolution import resolve
from pyswarm.common.rules.names.task_references import task_candidate
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError, Unavailable
from pyswarm.proto.model.objects import Task, TaskStatus
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.paths import NodePaths

WAITING_SECONDS_MAX = 600.0
"""How long to wait for a task to start: long enough to pull a large image over a slow link."""
POLL_SECONDS = 0.2
"""How often to read the agent's task journal. It is polled because the agent has no socket to report failed tasks."""


class FoundContainer(NamedTuple):
    id: str
    was_pending: bool
    """The container had not started at the time of the lookup."""


async def find_when_started(settings: Settings, client: ContainersClient, name: str) -> FoundContainer:
    """Return a container, waiting for it to start if it belongs to a pending task.

    Raises NotFound immediately for an unknown name, FailedPrecondition if the task ends without starting, and
    Unavailable on timeout.
    """
    try:
        container = await client.get(name)
    except NotFound as error:
        tasks = read_accepted_tasks(settings.paths)
        task_id = error.task_id if isinstance(error, TaskNotHere) else _accepted_id(name, tasks)
        if task_id not in tasks:
            raise
    else:
        is_created = ContainerView(container).state == "created"
        if not is_created or container.config.restartable:
            return FoundContainer(container.id, was_pending=is_created)
        task_id, tasks = container.id, read_accepted_tasks(settings.paths)
    if task_id in tasks:
        await _wait_until_started(settings, client, tasks[task_id])
    return FoundContainer(task_id, was_pending=True)


class AcceptedTask(Struct, frozen=True):
    """A task that the agent has accepted, with its latest status on this node."""

    task: Task
    service_name: str = ""
    status: TaskStatus = TaskStatus()

    @property
    def name(self) -> str:
        """The name of the task's container."""
        return f"{self.service_name}.{self.task.slot or self.task.node_id}.{self.task.id}"

    @property
    def is_pending(self) -> bool:
        """Whether the task should run but has not started yet."""
        return self.status.state < TaskState.RUNNING and self.task.desired_state <= TaskState.COMPLETE


class _JournalEntry(Struct, frozen=True):
    id: str
    accepted: AcceptedTask | None = None
    status: TaskStatus | None = None


def journal_file(paths: NodePaths) -> Path:
    return paths.worker / "tasks" / "tasks.log"


def read_accepted_tasks(paths: NodePaths) -> dict[str, AcceptedTask]:
    """Return the tasks by id; none on a node without an agent. Raises OSError.

    Only the fields that show whether a container is still pending are decoded. `worker/agent/tasks/journal.py` writes
    the journal and describes its format. Only root can read it, so other users do not wait for a task, as in Docker.
    """
    try:
        texts = journal_file(paths).read_bytes().splitlines()
    except (FileNotFoundError, PermissionError):
        return {}
    tasks: dict[str, AcceptedTask] = {}
    decoder = json.Decoder(_JournalEntry)
    for text in texts:
        with suppress(ValueError):  # the agent is writing this line, or a power failure truncated it
            line = decoder.decode(text)
            if line.accepted is not None:
                tasks[line.id] = line.accepted
            elif line.status is None:
                tasks.pop(line.id, None)
            elif line.id in tasks:
                tasks[line.id] = replace(tasks[line.id], status=line.status)
    return tasks


def _accepted_id(name: str, tasks: Mapping[str, AcceptedTask]) -> str:
    candidates = [task_candidate(entry.task, None, None, former_name=entry.service_name) for entry in tasks.values()]
    match = resolve(name, candidates)
    return match.id if match else ""


async def _wait_until_started(settings: Settings, client: ContainersClient, initial: AcceptedTask) -> None:
    loop = asyncio.get_running_loop()
    deadline, task_id, has_notified = loop.time() + WAITING_SECONDS_MAX, initial.task.id, False
    accepted: AcceptedTask | None = initial
    # Read the journal before querying the runtime: a task that ran in between then shows up as a container.
    while not await client.has_started(task_id):
        if accepted is None or not accepted.is_pending:
            raise _never_started(initial.name, accepted)
        if loop.time() >= deadline:
            raise Unavailable(
                f"task {initial.name} has not started within {WAITING_SECONDS_MAX:g} s", remedy=_details_remedy(task_id)
            )
        if not has_notified:
            has_notified = True
            notices.note(f"Waiting for task {initial.name} to start.")
        await asyncio.sleep(POLL_SECONDS)
        accepted = read_accepted_tasks(settings.paths).get(task_id)


def _never_started(name: str, accepted: AcceptedTask | None) -> SwarmError:
    if accepted is None:
        return NotFound(
            f"task {name} was removed before it started", remedy="Run `pyswarm service ps` to list the service's tasks."
        )
    detail = f": {accepted.status.err}" if accepted.status.err else ""
    return FailedPrecondition(
        f"task {name} has no running container and will not start one{detail}", remedy=_details_remedy(accepted.task.id)
    )


def _details_remedy(task_id: str) -> str:
    return f"For details, run `pyswarm why {task_id}` on a manager."
