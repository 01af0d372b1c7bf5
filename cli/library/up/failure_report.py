"""What `up` reports when a service fails: its last output, and the state of all services."""

from collections.abc import Iterable
from typing import Final

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.library.up.plan import DeployedStack
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.convergence.model import Goal
from pyswarm.common.rules.tasks.log_deduplication import chunks_of
from pyswarm.common.rules.tasks.task_ends import has_ended_by
from pyswarm.proto.errors import NotFound, SwarmError
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.releases import ReleaseFailure
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1.logs_pb2 import LogOptions
from pyswarm.proto.v1.types_pb2 import LogLines

LINES_MAX: Final = 20
_LINE_CHARACTERS_MAX: Final = 500
_LOG_TIMEOUT_SECONDS: Final = 5.0


async def report_failure_output(client: ControlClient, failure: ReleaseFailure) -> None:
    """Report the last output of the service that has failed a release."""
    try:
        service = await client.service(failure.service)
    except NotFound:
        return  # the undo has removed it, and its output with it
    tasks = (await client.tasks(service_ids=[service.id])).tasks
    ended_ids = frozenset(task.id for task in tasks if has_ended_by(task, failure.since))
    await report_last_output(client, Goal(service.id, failure.service, previously_ended_ids=ended_ids))


async def report_last_output(client: ControlClient, goal: Goal) -> None:
    """Report the end of the log of the task that best shows the failure. Call it before the task is removed."""
    try:
        async with time_limit(_LOG_TIMEOUT_SECONDS):
            tasks = (await client.tasks(service_ids=[goal.service_id])).tasks
            task = max(tasks, key=lambda task: _relevance(task, goal), default=None)
            # If the new version never started, the output of the previous one would only mislead.
            if task is None or not _has_started(task) or _awaited_successor(task, tasks, goal):
                return
            stream = client.logs(service_ids=[], task_ids=[task.id], options=LogOptions(tail=LINES_MAX))
            chunks: dict[str, list[LogLines]] = {}
            async for message in stream:
                for chunk in chunks_of(message):
                    chunks.setdefault(message.container, []).append(chunk)
    except (SwarmError, TimeoutError) as error:
        reason = error.message if isinstance(error, SwarmError) else "its node did not respond"
        notices.warn(f"failed to read the output of {goal.name}: {reason}")
        return
    if not chunks:
        notices.note(f"Service {goal.name} has printed nothing.")
    # A sidecar that prints a lot must not push out the last lines of the container that failed.
    for container, parts in chunks.items():
        output = b"\n".join(chunk.data for chunk in sorted(parts, key=lambda chunk: chunk.timestamp))
        notices.note(escape_line(f"Last output of {goal.name}{f', container {container}' if container else ''}:"))
        for line in output.decode(errors="replace").splitlines()[-LINES_MAX:]:
            notices.note(f"  | {escape_line(line[:_LINE_CHARACTERS_MAX])}")


def _relevance(task: Task, goal: Goal) -> tuple[bool, bool, int, bool, float]:
    """Prefer a task that has failed since the deploy, and otherwise the newest."""
    is_new = task.id not in goal.previously_ended_ids
    has_failed = task.state in (TaskState.FAILED, TaskState.COMPLETE, TaskState.REJECTED)
    return is_new, has_failed, task.spec_version, _has_started(task), task.created_at


def _awaited_successor(task: Task, tasks: Iterable[Task], goal: Goal) -> bool:
    """Whether the task still runs only because its replacement never got a container."""
    new = (other for other in tasks if other.id not in goal.previously_ended_ids and other.slot == task.slot)
    return task.is_live and any(o.created_at > task.created_at and o.status.container_status is None for o in new)


def _has_started(task: Task) -> bool:
    return task.state >= TaskState.STARTING and task.state is not TaskState.REJECTED


def service_states_text(stack: DeployedStack, *, failed: str) -> str:
    lines = []
    for row in sorted(stack.rows, key=lambda row: row.spec.name):
        state, hold = stack.states[row.spec.name], row.service.hold
        if row.spec.name == failed:
            text = "has failed" if state.has_given_up else f"is failing ({row.running}/{row.desired} running)"
        elif hold is not None and hold.why:
            text = "has not started: it waits for its dependencies"
        elif state.has_completed:
            text = "has completed"
        else:
            text = f"has {row.running}/{row.desired} running"
        lines.append(escape_line(f"  {row.spec.name} {text}"))
    return "\n".join(lines)
