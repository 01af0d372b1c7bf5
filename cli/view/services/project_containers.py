"""Show a project's tasks as Docker Compose shows its containers: one for each replica, with Docker's states (pure)."""

import json
from collections import Counter
from collections.abc import Sequence
from typing import Final

from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.cli.view.logs import task_name
from pyswarm.cli.view.services.ports import ports_text, routes_text
from pyswarm.cli.view.table import SHORT_ID, Row, column
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.rules.tasks.pausing import is_paused
from pyswarm.common.rules.tasks.task_waits import task_error, wait_reason
from pyswarm.common.values.human import ago, natural_key
from pyswarm.common.values.image_reference import without_digest
from pyswarm.common.values.ports import with_host_ports
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.spec import named_containers
from pyswarm.proto.model.states import TaskState

CONTAINER_COLUMNS: Final = (
    *(column(key.upper(), key) for key in ("Name", "Image", "Command", "Service")),
    column("CREATED", "RunningFor"),
    *(column(key.upper(), key) for key in ("Status", "Ports", "Node")),
)
PROJECT_COLUMNS: Final = (column("NAME", "Name"), column("STATUS", "Status"), column("CONFIG FILES", "ConfigFiles"))

_COMMAND_LENGTH: Final = 20


def replicas_of(tasks: TaskList, service_id: str) -> dict[int, list[Task]]:
    """Return the tasks of each replica, oldest first, by its number: its slot, or its node's place in the alphabet."""
    slots: dict[str, list[Task]] = {}
    for task in sorted(tasks.tasks, key=lambda task: (task.job_iteration, task.attempt, task.created_at)):
        if task.service_id == service_id and task.desired_state < TaskState.REMOVE:
            slots.setdefault(replica_name(task, tasks), []).append(task)
    return {slots[name][0].slot or place: slots[name] for place, name in enumerate(sorted(slots, key=natural_key), 1)}


def replica_name(task: Task, tasks: TaskList) -> str:
    return str(task.slot or tasks.hostname(task.node_id))


def current_task(history: Sequence[Task]) -> Task:
    """Return the task that stands for a replica. During an update, that is the one that serves."""
    return max(reversed(history), key=lambda task: (task.is_live and task.state is TaskState.RUNNING, task.is_live))


def container_state(task: Task) -> str:
    """A task that is about to be started in place of another is restarting, and so is a rejected one."""
    if task.state.is_terminal:
        return "restarting" if task.is_wanted and task.state.is_failure else "exited"
    if not task.is_wanted:
        return "exited" if task.state < TaskState.ASSIGNED else "removing"
    if task.state >= TaskState.STARTING:
        return "paused" if is_paused(task.status) else "running"
    return "restarting" if task.start_after > task.created_at else "created"


def container_row(
    history: Sequence[Task], tasks: TaskList, *, key: str, container: str, now: float, no_trunc: bool
) -> Row:
    """`key` is the service's name in the file, and `container` that of its container if the task has several."""
    task = current_task(history)
    service, revision, state = tasks.services[task.service_id], tasks.revisions[task.revision_id], container_state(task)
    template = revision.task_template
    spec = named_containers(template).get(container, template.container_spec)
    command = " ".join((*spec.command, *spec.args))
    if len(command) > _COMMAND_LENGTH and not no_trunc:
        command = f"{command[: _COMMAND_LENGTH - 1]}…"
    ports = with_host_ports(revision.ports, task.status.host_ports) if state == "running" else ()
    routes = service.spec.endpoint_spec.routes if state == "running" else ()
    ended = next((task for task in reversed(history) if task.state.is_terminal), task)
    return {
        "ID": task.id if no_trunc else task.id[:SHORT_ID],
        **dict.fromkeys(("Name", "Names"), task_name(task, tasks)),
        "Project": service.stack,
        "Service": key.rsplit("-run-", 1)[0] if template.one_off else key,
        "Image": spec.image if no_trunc else without_digest(spec.image),
        "Command": json.dumps(command, ensure_ascii=False),
        "CreatedAt": rfc3339_micros(task.created_at),
        "RunningFor": ago(task.created_at, now),
        "State": state,
        "Status": _status(task, ended, now),
        "Health": _health(task),
        "ExitCode": exit_code(ended) if state in ("exited", "restarting") else 0,
        "Ports": ", ".join(filter(None, (ports_text(ports).replace("*:", "0.0.0.0:"), routes_text(routes)))),
        "Publishers": [
            {
                "URL": port.host_ip or "0.0.0.0",
                "TargetPort": port.target_port,
                "PublishedPort": port.published_port,
                "Protocol": str(port.protocol),
            }
            for port in ports
        ],
        "Labels": ",".join(f"{name}={value}" for name, value in spec.labels.items()),
        "Mounts": ",".join(mount.source for mount in spec.mounts if mount.source),
        "Networks": ",".join(network.network_name for network in template.networks),
        "Node": tasks.hostname(task.node_id),
    }


def _status(task: Task, ended: Task, now: float) -> str:
    """`ended` is the replica's last task that has ended."""
    state, health = container_state(task), _health(task)
    if state in ("running", "paused"):
        uptime = ago(task.status.running_at or task.status.timestamp, now).removesuffix(" ago")
        note = "Paused" if state == "paused" else "health: " * (health == "starting") + health
        return f"Up {uptime} ({note})" if note else f"Up {uptime}"
    if state in ("exited", "restarting"):
        text = f"{state.title()} ({exit_code(ended)}) {ago(ended.status.timestamp, now)}"
        return f"{text}: {task_error(ended)}" if ended.state is TaskState.REJECTED else text
    return ": ".join(filter(None, (state.title(), task.status.err or wait_reason(task))))


def _health(task: Task) -> str:
    if container_state(task) != "running":
        return ""
    if task.state is TaskState.STARTING:
        return "starting"
    return "unhealthy" if task.status.is_shut else "healthy" if task.status.is_checked else ""


def exit_code(task: Task) -> int:
    """A task that has failed without an exit status, as when it could not start, must not look like a success."""
    status = task.status.container_status
    return (status.exit_code if status else 0) or int(task.state.is_failure)


def project_rows(services: Sequence[ServiceRow], *, with_stopped: bool) -> list[Row]:
    """The cluster does not know where a project's files are. Compose prints N/A in that case too."""
    counts: dict[str, Counter[str]] = {}
    for row in sorted(services, key=lambda row: row.service.stack):
        if row.service.stack and (row.running or with_stopped):
            counts.setdefault(row.service.stack, Counter())["running" if row.running else "exited"] += row.running or 1
    return [
        {"Name": name, "Status": ", ".join(f"{k}({n})" for k, n in sorted(states.items())), "ConfigFiles": "N/A"}
        for name, states in counts.items()
    ]
