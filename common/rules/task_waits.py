"""What a task is waiting for, as text (pure). Shared by agents, `service ps`, `why` and the progress output.

An agent puts the reason into the task's status message, after the phase: `preparing: pulling web:1: 120 of 260 MB`. It
is not an error and needs no stored field, so managers of every version pass it on. What a task waits for on the
managers' side is derived from the stored task and service.
"""

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from pyswarm.common.rules.served_ports import PORT_WAIT_SECONDS, is_awaiting_ports, lost_port_problem
from pyswarm.proto.model.objects import Service, Task, TaskStatus
from pyswarm.proto.model.spec import UpdateConfig
from pyswarm.proto.model.states import TaskState, UpdateState

PHASES: Final = {TaskState.PREPARING: "preparing", TaskState.STARTING: "starting", TaskState.RUNNING: "stopping"}
"""The word before the reason, by the state in which an agent reports a wait."""

DETAIL: Final = "; last output: "
"""What follows this in a reason is for diagnosis only: it would look like an alarm in a table or a progress bar."""

NOT_READY: Final = "not ready"
CHECK_FAILS: Final = "check fails"
UNHEALTHY: Final = "task: unhealthy container"
"""In an agent's message or error, each of these three may be followed by ": " and the output of the failed check."""

RETRY_WAIT: Final = "waiting for a new task to run"
"""How an update's status message starts while failed tasks are retried (the failure action `retry`)."""

VOLUME_WAIT: Final = "waits for the operation on volume "
"""How the scheduler's message starts while a move or a restore keeps a task from starting."""

_LOST_VOLUME_WAIT: Final = "waits for lost volume "

UNPACK_SECONDS_MAX: Final = 300.0
"""Unpacking reports no bytes, so it counts as progress for this long whatever the progress deadline is."""

PORT_STALL_SECONDS_MIN: Final = 2 * PORT_WAIT_SECONDS
"""The shortest progress deadline while a port of a task is awaited: a short one must not end that wait early."""

_MISSED_REPORTS_MAX: Final = 3
_UNITS: Final = {"MB": 1_000_000, "kB": 1000}
_PULLING: Final = re.compile(r"preparing: pulling \S+: (\d+) of \d+ (MB|kB)")
_UNPACKING: Final = re.compile(r"preparing: unpacking \S+: layer (\d+)")


def wait_reason(task: Task, *, with_detail: bool = False) -> str:
    """Return what a task is waiting for; "" if it is not waiting, or if its error already gives the reason."""
    status = task.status
    if task.state.is_terminal or status.err:
        return ""
    if reason := reported_wait(task, with_detail=with_detail):
        return reason
    if not task.is_wanted:
        return "waiting for its node to stop it" if task.state >= TaskState.ASSIGNED else ""
    if task.state is TaskState.RUNNING:
        return status.message if status.is_shut and status.message.startswith(NOT_READY) else ""
    if task.state is TaskState.ASSIGNED:
        return "waiting for its node to accept it"
    if task.state is TaskState.READY and task.desired_state is TaskState.READY:
        if task.start_after > status.timestamp:
            return f"waiting for the restart delay, until {datetime.fromtimestamp(task.start_after, UTC):%H:%M:%S} UTC"
        return "waiting for the previous task to stop"
    return status.message if task.state < TaskState.ASSIGNED else ""


def reported_wait(task: Task, *, with_detail: bool = False) -> str:
    """Return the wait that the task's agent has reported; "" if there is none."""
    phase, _, reason = task.status.message.partition(": ")
    if phase != PHASES.get(task.state):
        return ""
    return reason if with_detail else reason.partition(DETAIL)[0]


def waits_for_volume_operation(task: Task) -> bool:
    return task.state is TaskState.PENDING and task.status.err.startswith(VOLUME_WAIT)


def lost_volume_reason(names: Sequence[str], *, node: str, service: str) -> str:
    """Return the wait of a task whose node no longer has volumes that its service has written."""
    return (
        f"{_LOST_VOLUME_WAIT}{','.join(names)}: node {node} no longer has the data; "
        f"`pyswarm why {service}` lists the ways to continue, safest first"
    )


def lost_volumes(task: Task) -> list[str]:
    """Return the names of the lost volumes that a task waits for."""
    reason = reported_wait(task) if task.state is TaskState.PREPARING and task.is_live else ""
    if not reason.startswith(_LOST_VOLUME_WAIT):
        return []
    return reason.removeprefix(_LOST_VOLUME_WAIT).partition(":")[0].split(",")


def check_output(task: Task) -> str:
    """Return the output of the health or readiness check that the task fails; "" if its agent has reported none."""
    text = task.status.err or task.status.message
    for failure in (NOT_READY, UNHEALTHY):
        if text.startswith(f"{failure}: "):
            return text.removeprefix(f"{failure}: ")
    failure, _, output = text.partition(": ")
    if failure.startswith("its ") and failure.endswith(CHECK_FAILS):
        return output
    return reported_wait(task, with_detail=True).partition(DETAIL)[2]


def update_wait_reason(service: Service, tasks: Sequence[Task]) -> str:
    """Return what a rolling update is waiting for other than its new tasks; "" if for nothing else."""
    if service.update_status.state not in (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED):
        return ""
    if service.update_status.message.startswith("waiting "):
        return service.update_status.message
    config = current_update_config(service)
    live = [task for task in tasks if task.is_live]
    new = [task for task in live if task.spec_version == service.spec_version]
    if not new or any(task.state is not TaskState.RUNNING for task in new):
        return ""
    for task in new:
        if is_awaiting_ports(service, task) and (problem := lost_port_problem(service, task)):
            return f"waiting for a new task to listen: {problem.cause}"
    monitoring = f"monitoring the new tasks for {config.monitor_seconds:g} s"
    if len(new) == len(live):
        return monitoring
    reasons = [f"waiting {config.delay_seconds:g} s between batches (update delay)"] if config.delay_seconds else []
    return "; ".join([*reasons, f"{monitoring} after each canary step"] if config.canary else reasons)


def current_update_config(service: Service) -> UpdateConfig:
    """Return the rollback settings during a rollback, otherwise the update settings."""
    rolls_back = service.update_status.state in (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED)
    return service.spec.rollback_config if rolls_back else service.spec.update_config


def pulling_reason(image: str, current_bytes: int, total_bytes: int) -> str:
    """Return `pulling IMAGE: 120 of 260 MB`. The coarse unit means that a trickle of bytes is not progress."""
    unit = "MB" if total_bytes >= 10 * _UNITS["MB"] else "kB"
    return f"pulling {image}: {current_bytes // _UNITS[unit]} of {max(1, total_bytes // _UNITS[unit])} {unit}"


def pulled_bytes(message: str) -> int:
    """Return how many bytes of its image a task has pulled, from its status message; 0 if the message has no count."""
    match = _PULLING.match(message)
    return int(match[1]) * _UNITS[match[2]] if match else 0


def unpacking_layer(message: str) -> int:
    """Return which layer of its image a task is unpacking according to its status message; 0 if none."""
    match = _UNPACKING.match(message)
    return int(match[1]) if match else 0


def report_interval_seconds(waited_seconds: float) -> float:
    """Return the minimum time between two reports on one wait. Each is a Raft write, so they become rarer."""
    return min(10.0, max(2.0, waited_seconds / 10))


def progress_due_at(task: Task, deadline_seconds: float, *, since: float) -> float:
    """Return when a task that does not run yet has made no progress for the deadline, by the managers' clock.

    Without an error, a preparing task's message changes only when it gets further, so its last change is progress.
    """
    status = task.status
    if (task.state is TaskState.PREPARING and not status.err) or _is_held_for_ports(status):
        limit = stall_limit_seconds(status, deadline_seconds, waited_seconds=task.updated_at - status.timestamp)
        return max(since, task.updated_at) + limit
    return max(since, status.timestamp if task.state >= TaskState.READY else 0.0) + deadline_seconds


def stall_limit_seconds(status: TaskStatus, deadline_seconds: float, *, waited_seconds: float) -> float:
    """Return how long a status may stay the same: the progress deadline, unless a pull's reports are rarer."""
    if _is_held_for_ports(status):
        return max(deadline_seconds, PORT_STALL_SECONDS_MIN)
    if status.err or not (pulled_bytes(status.message) or unpacking_layer(status.message)):
        return deadline_seconds
    if unpacking_layer(status.message):
        return max(deadline_seconds, UNPACK_SECONDS_MAX)
    return max(deadline_seconds, _MISSED_REPORTS_MAX * report_interval_seconds(waited_seconds))


def _is_held_for_ports(status: TaskStatus) -> bool:
    """An agent reports the listeners of a task that is not running yet only once its checks have passed."""
    return status.state is TaskState.STARTING and status.listeners is not None and not status.err
