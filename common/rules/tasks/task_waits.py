"""What a task or an update is waiting for (pure). Shared by agents, `service ps`, `why` and the progress output.

An agent reports a wait as the reason of the task's status, not as an error. What a task waits for on the managers' side
is derived from the stored task and service.
"""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from pyswarm.common.rules.tasks.served_ports import PORT_WAIT_SECONDS, is_awaiting_ports, lost_port_problem
from pyswarm.common.rules.tasks.stop_order import stop_seconds
from pyswarm.proto.model.objects import Service, Task, TaskStatus
from pyswarm.proto.model.reasons import WAIT_CODES, ReasonCode, StateReason, known_reason
from pyswarm.proto.model.spec import TaskSpec, UpdateConfig
from pyswarm.proto.model.states import PrefetchState, TaskState, UpdateState

PHASES: Final = {TaskState.PREPARING: "preparing", TaskState.STARTING: "starting", TaskState.RUNNING: "stopping"}
"""The prefix of a wait message, for each state in which an agent reports a wait."""

DETAIL: Final = str(ReasonCode.WAITING_FOR_CHECK.of(what="", output=""))
"""The separator before a check's output, which is hidden in tables and progress bars, where it would look alarming."""

UNPACK_SECONDS_MAX: Final = 300.0
"""Unpacking reports no bytes, so it counts as progress for this long whatever the progress deadline is."""

PORT_STALL_SECONDS_MIN: Final = 2 * PORT_WAIT_SECONDS
"""The minimum progress deadline for a task that has yet to open a port, so that the port wait can run out first."""

_MISSED_REPORTS_MAX: Final = 3
_UNITS: Final = {"MB": 1_000_000, "kB": 1000}
_CHECK_CODES: Final = (ReasonCode.WAITING_FOR_CHECK, ReasonCode.CHECK_FAILS, ReasonCode.NOT_READY, ReasonCode.UNHEALTHY)

_ORDINARY_STOP_SECONDS: Final = stop_seconds(TaskSpec())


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
        return status.message if status.is_shut and known_reason(status.reason).code == ReasonCode.NOT_READY else ""
    if task.state is TaskState.ASSIGNED:
        return "waiting for its node to accept it"
    if task.state is TaskState.READY and task.desired_state is TaskState.READY:
        if task.start_after > status.timestamp:
            return f"waiting for the restart delay, until {datetime.fromtimestamp(task.start_after, UTC):%H:%M:%S} UTC"
        return "waiting for the previous task to stop"
    return status.message if task.state < TaskState.ASSIGNED else ""


def reported_wait(task: Task, *, with_detail: bool = False) -> str:
    """Return the wait that the task's agent has reported; "" if there is none."""
    if is_pulling_ahead(task) and not task.status.err and task.status.reason is not None:
        return task.status.message
    if task.state not in PHASES or (reason := known_reason(task.status.reason)).code not in WAIT_CODES:
        return ""
    return reason.args["what"] if reason.code == ReasonCode.WAITING_FOR_CHECK and not with_detail else str(reason)


def is_pulling_ahead(task: Task) -> bool:
    """Whether a node is prefetching a pending task's images. Its status is then that node's, not the scheduler's."""
    return task.prefetch is not None and task.prefetch.state is PrefetchState.PULLING and task.is_live


def waits_for_volume_operation(task: Task) -> bool:
    codes = (ReasonCode.VOLUME_OPERATION, ReasonCode.VOLUME_REPORTS)
    return task.state is TaskState.PENDING and known_reason(task.status.reason).code in codes


def lost_volumes(task: Task) -> list[str]:
    if task.state is not TaskState.PREPARING or not task.is_live:
        return []
    reason = known_reason(task.status.reason)
    return reason.args["volumes"].split(",") if reason.code == ReasonCode.LOST_VOLUMES else []


def check_output(task: Task) -> str:
    """Return the output of the health or readiness check that the task fails; "" if its agent has reported none."""
    reason = known_reason(task.status.reason)
    return reason.args["output"] if reason.code in _CHECK_CODES else ""


def is_retrying(service: Service) -> bool:
    """Whether the service's update retries failed tasks (the failure action `retry`)."""
    return known_reason(service.update_status.reason).code == ReasonCode.UPDATE_RETRYING


def blocked_reason(cause: str, *, down_member: str = "") -> StateReason:
    """Return the reason of a blocked update. `down_member` is an optional argument that is not part of the text."""
    reason = ReasonCode.UPDATE_BLOCKED.of(cause=cause)
    return StateReason(reason.code, {**reason.args, "down_member": down_member}) if down_member else reason


def down_member(service: Service) -> str:
    """Return the member that must be repaired or started before the service's update can go on, or ""."""
    if not service.update_status.state.is_in_progress:
        return ""
    return known_reason(service.update_status.reason).args.get("down_member", "")


def update_wait_reason(service: Service, tasks: Sequence[Task]) -> str:
    """Return what a rolling update is waiting for besides its new tasks, or ""."""
    if not service.update_status.state.is_in_progress:
        return ""
    if known_reason(service.update_status.reason).code in (ReasonCode.UPDATE_BLOCKED, ReasonCode.UPDATE_RETRYING):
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
    is_rollback = service.update_status.state in (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED)
    return service.spec.rollback_config if is_rollback else service.spec.update_config


def pulling_reason(image: str, current_bytes: int, total_bytes: int, *, peer: str) -> StateReason:
    """Return `pulling IMAGE: 120 of 260 MB`. The coarse unit means that a trickle of bytes is not progress."""
    unit = "MB" if total_bytes >= 10 * _UNITS["MB"] else "kB"
    current, total = current_bytes // _UNITS[unit], max(1, total_bytes // _UNITS[unit])
    return ReasonCode.PULLING.of(image=image, current=current, total=total, unit=unit, source=peer and f" from {peer}")


def pulled_bytes(reason: StateReason) -> int:
    """Return how many bytes of its image a task has pulled; 0 if its reason has no count."""
    return int(reason.args["current"]) * _UNITS.get(reason.args["unit"], 0) if reason.code == ReasonCode.PULLING else 0


def unpacking_layer(reason: StateReason) -> int:
    """Return which layer of its image a task is unpacking; 0 if none."""
    return int(reason.args["layer"]) if reason.code == ReasonCode.UNPACKING else 0


def report_interval_seconds(waited_seconds: float) -> float:
    """Return the minimum time between two reports on one wait. Each is a Raft write, so they become rarer."""
    return min(10.0, max(2.0, waited_seconds / 10))


def progress_due_at(task: Task, deadline_seconds: float, *, since: float) -> float:
    """Return when a task that is not running yet exceeds its progress deadline, by the managers' clock.

    Without an error, a preparing task's message changes only when it advances, so each change counts as progress.
    """
    status = task.status
    if (task.state is TaskState.PREPARING and not status.err) or _is_held_for_ports(status):
        limit = stall_limit_seconds(status, deadline_seconds, waited_seconds=task.updated_at - status.timestamp)
        return max(since, task.updated_at) + limit
    return max(since, status.timestamp if task.state >= TaskState.READY else 0.0) + deadline_seconds


def predecessor_stop_seconds(service: Service, task: Task) -> float:
    """Return what a new task gets beyond its progress deadline, because the task that it replaces may stop slowly.

    The deadline itself covers an ordinary stop.
    """
    if task.state > TaskState.READY or service.previous_spec is None:
        return 0.0
    seconds = stop_seconds(service.previous_spec.task_template)
    return seconds if seconds > _ORDINARY_STOP_SECONDS else 0.0


def stall_limit_seconds(status: TaskStatus, deadline_seconds: float, *, waited_seconds: float) -> float:
    """Return how long a status may stay unchanged: the progress deadline, or longer for pulls and port waits."""
    if _is_held_for_ports(status):
        return max(deadline_seconds, PORT_STALL_SECONDS_MIN)
    reason = known_reason(status.reason)
    if unpacking_layer(reason):
        return max(deadline_seconds, UNPACK_SECONDS_MAX)
    if pulled_bytes(reason):
        return max(deadline_seconds, _MISSED_REPORTS_MAX * report_interval_seconds(waited_seconds))
    return deadline_seconds


def _is_held_for_ports(status: TaskStatus) -> bool:
    """Whether the task has passed its checks and waits only for its ports: only then does it report listeners."""
    return status.state is TaskState.STARTING and status.listeners is not None and not status.err


def task_error(task: Task) -> str:
    """Return why a task failed or cannot start, or "" if there is no error."""
    container = task.status.container_status
    if task.status.err or container is None or task.state is not TaskState.FAILED:
        return task.status.err
    return f"task: non-zero exit ({container.exit_code})" + (": out of memory" if container.oom_killed else "")
