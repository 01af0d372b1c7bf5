"""Summarize an object, such as a service, as one status. Each tone has a shape and a colour in the style sheet."""

from collections.abc import Mapping, Sequence
from typing import Final, Literal

from msgspec import Struct

from pyswarm.cli.dashboard.records import ClusterView, Restarts, TaskCounts
from pyswarm.cli.records import ServiceRow
from pyswarm.cli.view.cluster.nodes import network_problems
from pyswarm.cli.view.services.tasks import state_name
from pyswarm.common.rules.releases import describe_phase
from pyswarm.common.rules.tasks.task_waits import task_error, wait_reason
from pyswarm.common.values.human import plural
from pyswarm.proto.model.health import HealthReason, HealthState
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.releases import Phase, ReleaseStatus
from pyswarm.proto.model.states import Availability, NodeState, Reachability, TaskState, UpdateState

Tone = Literal["ok", "done", "busy", "idle", "warn", "bad"]

_UPDATES: Final = {UpdateState.UPDATING: "Updating", UpdateState.ROLLBACK_STARTED: "Rolling back"}
_PAUSES: Final = {UpdateState.PAUSED: "Update paused", UpdateState.ROLLBACK_PAUSED: "Rollback paused"}
_TONES: Final[Mapping[str, Tone]] = {
    HealthState.STARTING: "busy",
    HealthState.SERVING: "ok",
    HealthState.COMPLETED: "done",
    HealthReason.UPDATING: "busy",
    HealthReason.JOB_RUNNING: "busy",
    HealthReason.SCHEDULED: "idle",
    HealthReason.SCALED_TO_ZERO: "idle",
    HealthReason.STOPPED: "idle",
}
"""The tone of a service without a problem, by its reason or else its state."""
_LABELS: Final[Mapping[str, str]] = {
    HealthReason.HELD: "Waiting",
    HealthReason.UNSTABLE: "Unstable",
    HealthReason.SCALED_TO_ZERO: "No replicas",
    HealthReason.STOPPED: "Stopped",
    HealthReason.SCHEDULED: "Scheduled",
    HealthReason.JOB_RUNNING: "Running",
    HealthReason.JOB_FAILED: "Failed",
}
"""The reasons that say more than their state."""
_WORST_FIRST: Final[tuple[Tone, ...]] = ("bad", "warn", "busy", "ok", "idle", "done")
_NAMES_SHOWN: Final = 3
_PHASE_TONES: Final[Mapping[str, Tone]] = {
    Phase.SUCCEEDED: "done",
    Phase.SUPERSEDED: "idle",
    Phase.UNDOING: "warn",
    Phase.UNDONE: "warn",
    Phase.FAILED: "bad",
}


class Status(Struct, frozen=True):
    """`ended_task_id` is the task whose last output may explain the problem."""

    tone: Tone
    label: str
    detail: str = ""
    ended_task_id: str = ""

    @property
    def is_problem(self) -> bool:
        return self.tone in ("warn", "bad")


def service_status(row: ServiceRow, tasks: TaskCounts) -> Status:
    health, update = row.health, row.service.update_status.state
    assert health is not None, "only workers get no assessment"
    label = _LABELS.get(health.reason) or health.state.capitalize()
    if health.reason in (HealthReason.UPDATING, HealthReason.UPDATE_PAUSED):
        label = (_UPDATES | _PAUSES).get(update, label)
    elif (schedule := row.spec.schedule) is not None and schedule.suspended and not row.service.job_status.is_active:
        label = "Suspended"
    if not health.is_problem:
        tone = _TONES.get(health.reason) or _TONES.get(health.state, "idle")
        return Status(tone, label, health.cause)
    tone = "warn" if health.serving else "bad"
    if tasks.restarts and tasks.restarts.ended_task_id == health.task_id:
        return _restart_status(tone, label, tasks.restarts)
    has_ended = health.reason in (HealthReason.KEEPS_EXITING, HealthReason.GIVEN_UP, HealthReason.UNSTABLE)
    return Status(tone, label, health.text, health.task_id if has_ended else "")


def stack_status(view: ClusterView, rows: Sequence[ServiceRow]) -> Status:
    """Return the status of the stack's worst service, and name the services that have it."""
    statuses = {row.spec.name: service_status(row, view.tasks_of_service(row.service.id)) for row in rows}
    worst = min(statuses.values(), key=lambda status: _WORST_FIRST.index(status.tone))
    names = [
        name for name, status in statuses.items() if status.label == worst.label and worst.tone in _WORST_FIRST[:3]
    ]
    more = f" and {len(names) - _NAMES_SHOWN:,} more" if len(names) > _NAMES_SHOWN else ""
    return Status(worst.tone, worst.label, ", ".join(names[:_NAMES_SHOWN]) + more)


def release_status(status: ReleaseStatus) -> Status:
    return Status(_PHASE_TONES.get(status.phase, "busy"), describe_phase(status).capitalize())


def is_updating(service: Service) -> bool:
    """Return whether an update or a rollback has begun and not finished. It may be paused."""
    return service.update_status.state in _UPDATES or service.update_status.state in _PAUSES


def task_status(task: Task, node: Node | None, restarts: Restarts | None = None) -> Status:
    state = task.state
    label, detail = state_name(state), task_error(task) or wait_reason(task, with_detail=True)
    if state.is_failure:
        return Status("bad", label, detail, task.id if task.status.container_status else "")
    if state is TaskState.COMPLETE:
        return Status("done", label)
    if state.is_terminal:
        return Status("idle", label, detail or task.stop_why)
    if node is not None and node.status.state is NodeState.DOWN:
        return Status("bad", "Node down", f"{label.lower()} when its node last reported")
    if not task.is_wanted:
        return Status("idle", "Stopping", detail or task.stop_why)
    if state is TaskState.RUNNING:
        if restarts and restarts.is_crash_loop:
            return _restart_status("warn", "Crash loop", restarts, detail)
        tone: Tone = "busy" if task.status.is_shut else "ok"
        label = "Not ready" if task.status.is_shut else label
        return _restart_status(tone, label, restarts, detail) if restarts else Status(tone, label, detail)
    if restarts:
        return _restart_status("bad", "Crash loop" if restarts.is_crash_loop else "Restarting", restarts, detail)
    # The state READY only means that the task has been prepared.
    if task.desired_state is TaskState.READY and task.start_after > task.status.timestamp:
        return Status("warn", "Restarting", detail)
    return Status("warn" if task.status.err else "busy", "Waiting" if state is TaskState.READY else label, detail)


def _restart_status(tone: Tone, label: str, restarts: Restarts, wait: str = "") -> Status:
    summary = plural(restarts.count, "restart")
    if restarts.count > 1:
        summary += " in a row"
    return Status(tone, label, " · ".join(filter(None, (restarts.cause, summary, wait))), restarts.ended_task_id)


def node_status(node: Node, tasks: TaskCounts) -> Status:
    status = node.status
    if status.has_left:
        return Status("idle", "Left", "The node has left the cluster.")
    if status.state is not NodeState.READY:
        return Status("bad" if status.state is NodeState.DOWN else "warn", status.state.name.title(), status.message)
    if node.manager_status is not None and node.manager_status.reachability is Reachability.UNREACHABLE:
        return Status("warn", "Unreachable", "The other managers cannot reach this manager.")
    if status.conditions or status.network_troubles:
        problems = [*(condition.summary for condition in status.conditions), *network_problems(node)]
        return Status("warn", "Impaired", "; ".join(problems))
    if node.spec.availability is Availability.DRAIN:
        return Status("busy", "Draining") if tasks.running or tasks.stopping else Status("idle", "Drained")
    if node.spec.availability is Availability.PAUSE:
        return Status("idle", "Paused")
    reason = node.description.reboot_reason
    return Status("ok", "Needs reboot", reason) if reason else _READY


_READY: Final = Status("ok", "Ready")


def node_role(node: Node) -> str:
    return "Leader" if node.manager_status is not None and node.manager_status.leader else node.role.name.title()
