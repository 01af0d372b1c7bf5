"""Find tasks whose container has ended while the runtime cannot report it.

Otherwise they would count as running, and not be replaced, for as long as the runtime hangs or fails to start. The
agent's own record of each task is left alone; it catches up once the runtime is back.
"""

import asyncio
import os
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import replace

from pyswarm.common.concurrency.dedicated_thread import run_in_dedicated_thread
from pyswarm.common.log import get_logger
from pyswarm.common.procfs import read_stat
from pyswarm.proto.model.conditions import DAEMON_UNRESPONSIVE, NodeCondition
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.states import RestartCondition, TaskState
from pyswarm.worker.agent.dispatcher.reporter import Reporter
from pyswarm.worker.agent.tasks.journal import AcceptedTask, Journal
from pyswarm.worker.agent.tasks.record import has_rebooted_since
from pyswarm.worker.conditions.monitor import INTERVAL_SECONDS

log = get_logger(__name__)

_THREAD_COUNT_FIELD = 20


class _ExitRecord(msgspec.Struct, frozen=True):
    """The runtime's `exit.json`, which its spawner process writes. `status` is a wait status."""

    status: int


async def report_exits(
    journal: Journal, reporter: Reporter, containers: Path, conditions: Callable[[], tuple[NodeCondition, ...]]
) -> None:
    """Report ended tasks whenever the runtime is unresponsive. Runs until cancelled.

    Reports are repeated, because a session may end at any time; the managers ignore those that they already have.
    """
    while True:
        await asyncio.sleep(INTERVAL_SECONDS)
        if any(condition.type == DAEMON_UNRESPONSIVE for condition in conditions()):
            try:
                statuses = await run_in_dedicated_thread(
                    partial(ended_tasks, journal.load(), containers), name="exit-probe"
                )
            except (OSError, RuntimeError) as error:
                log.warning("failed to check which containers are still running", reason=error)
                continue
            for task_id, status in statuses.items():
                reporter.report(task_id, status)


def ended_tasks(tasks: Iterable[AcceptedTask], containers: Path, proc: Path = Path("/proc")) -> dict[str, TaskStatus]:
    """Return the final status of each task that is known to have ended, by task id."""
    statuses: dict[str, TaskStatus] = {}
    for accepted in tasks:
        task_id, status = accepted.task.id, accepted.status
        container = status.container_status
        if status.state.is_terminal:
            statuses[task_id] = status
        elif status.state is TaskState.RUNNING and container is not None and container.pid:
            if _is_alive(proc / str(container.pid), task_id):
                continue
            if (final := final_status(accepted, _exit_code(accepted, containers))) is not None:
                statuses[task_id] = final
    return statuses


def final_status(accepted: AcceptedTask, exit_code: int | None) -> TaskStatus | None:
    """Return the status of a task whose process is gone; None if that depends on an exit code that is unknown."""
    status = replace(accepted.status, is_shut=False, reason=None)
    if exit_code is not None and status.container_status is not None:
        status = replace(status, container_status=replace(status.container_status, exit_code=exit_code))
    if not accepted.task.is_wanted:
        return replace(status, state=TaskState.SHUTDOWN, message="shutdown", err="")
    if exit_code == 0:
        return replace(status, state=TaskState.COMPLETE, message="finished", err="")
    if exit_code is not None:
        return replace(status, state=TaskState.FAILED, message="failed", err=f"task: non-zero exit ({exit_code})")
    is_job = accepted.task.desired_state is TaskState.COMPLETE
    if is_job or accepted.spec.restart_policy.condition is RestartCondition.NONE:
        return None
    error = "the container ended while pyswarm-runtime did not respond; its exit code is unknown"
    return replace(status, state=TaskState.FAILED, message="failed", err=error)


def _is_alive(process: Path, task_id: str) -> bool:
    try:
        # After a reboot the pid may belong to another process, but not in a cgroup named after the task.
        if task_id.encode() not in (process / "cgroup").read_bytes():
            return False
    except (FileNotFoundError, ProcessLookupError):
        return False
    stat = read_stat(process)
    # A process whose first thread has exited shows as a zombie while its other threads run.
    return stat is not None and (stat.state != "Z" or stat.field(_THREAD_COUNT_FIELD) > 1)


def _exit_code(accepted: AcceptedTask, containers: Path) -> int | None:
    """Return None if the code is unknown, or may mean nothing."""
    try:
        record = msgspec.json.decode((containers / accepted.task.id / "exit.json").read_bytes(), type=_ExitRecord)
    except (OSError, msgspec.DecodeError):
        return None

    # A server exits with 0 on the stop signal of a shutdown. Only the runtime knows whether it has sent one.
    if has_rebooted_since(accepted.boot) and record.status == 0:
        return None
    return 128 + os.WTERMSIG(record.status) if os.WIFSIGNALED(record.status) else os.WEXITSTATUS(record.status)
