"""Rows for `service ps`, `node ps` and `stack ps`: each slot's newest task, followed by its history."""

from pyswarm.cli.records import TaskList
from pyswarm.cli.view.logs import task_name
from pyswarm.cli.view.services.ports import ports_text
from pyswarm.cli.view.table import SHORT_ID, Row, column
from pyswarm.common.rules.tasks.task_waits import is_retrying, task_error, update_wait_reason, wait_reason
from pyswarm.common.values.human import ago, natural_key
from pyswarm.common.values.image_reference import without_digest
from pyswarm.common.values.ports import with_host_ports
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import PublishMode, TaskState

TASK_COLUMNS = (
    column("ID", "ID"),
    column("NAME", "Name"),
    column("IMAGE", "Image"),
    column("NODE", "Node"),
    column("DESIRED STATE", "DesiredState"),
    column("CURRENT STATE", "CurrentState"),
    column("ERROR", "Error"),
    column("PORTS", "Ports"),
)
_ERROR_LENGTH = 30
_REASON_LENGTH = 80
_HISTORY = " \\_ "


def task_rows(task_list: TaskList, *, now: float, no_trunc: bool = False, no_resolve: bool = False) -> list[Row]:
    """Return the tasks as rows, in the order of their names; a slot's older tasks follow its newest."""
    rows: list[Row] = []
    previous = ""
    update_waits = _update_waits(task_list)
    for task in sorted(task_list.tasks, key=lambda t: (natural_key(task_name(t, task_list)), -t.created_at, t.id)):
        name = task_name(task, task_list, no_resolve=no_resolve)
        row = _row(task, _HISTORY + name if name == previous else name, task_list, now, no_trunc, no_resolve)
        reason, update_wait = wait_reason(task, with_detail=no_trunc), update_waits.get(task.id, "")
        if reason and update_wait and is_retrying(task_list.services[task.service_id]):
            reason = f"{reason}; the update is {update_wait}"
        if reason := reason or update_wait or _version_note(task, task_list):
            row = {**row, "CurrentState": f"{row['CurrentState']} ({reason if no_trunc else _shortened(reason)})"}
        rows.append(row)
        previous = name
    return rows


def state_name(state: TaskState) -> str:
    return state.name.title()


def _update_waits(task_list: TaskList) -> dict[str, str]:
    """Return what each rolling update is waiting for, by the id of the task that it has started last."""
    live: dict[str, list[Task]] = {}
    for task in task_list.tasks:
        if task.is_live and task.service_id in task_list.services:
            live.setdefault(task.service_id, []).append(task)
    return {
        max(tasks, key=lambda task: (task.spec_version, task.status.timestamp)).id: reason
        for service_id, tasks in live.items()
        if (reason := update_wait_reason(task_list.services[service_id], tasks))
    }


def _version_note(task: Task, task_list: TaskList) -> str:
    service = task_list.services.get(task.service_id)
    is_fallback = service is not None and task.spec_version == service.fallback_version
    return "last working version" if is_fallback and task.is_live else ""


def _shortened(reason: str) -> str:
    """Shorten a long reason in the middle, because a pull's reason ends with its byte count."""
    half = _REASON_LENGTH // 2
    return reason if len(reason) <= _REASON_LENGTH else f"{reason[: half - 1]}…{reason[-half:]}"


def _row(task: Task, name: str, task_list: TaskList, now: float, no_trunc: bool, no_resolve: bool) -> Row:
    error = task_error(task)
    if len(error) > _ERROR_LENGTH and not no_trunc:
        error = error[: _ERROR_LENGTH - 1] + "…"
    return {
        "ID": task.id if no_trunc else task.id[:SHORT_ID],
        "Name": name,
        "Image": task_list.image(task) if no_trunc else without_digest(task_list.image(task)),
        "Node": task.node_id if no_resolve else task_list.hostname(task.node_id),
        "DesiredState": state_name(task.desired_state),
        "CurrentState": f"{state_name(task.state)} {ago(task.status.timestamp or task.created_at, now)}",
        "Error": f'"{error}"' if error else "",
        "Ports": _host_ports(task, task_list),
    }


def _host_ports(task: Task, task_list: TaskList) -> str:
    revision = task_list.revisions.get(task.revision_id)
    if revision is None or task.state is not TaskState.RUNNING:
        return ""
    ports = with_host_ports(revision.ports, task.status.host_ports)
    return ports_text([port for port in ports if port.publish_mode is PublishMode.HOST])
