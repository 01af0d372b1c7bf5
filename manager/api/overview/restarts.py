"""Find the live tasks that replace tasks which ended by themselves, and count those restarts (pure)."""

from collections.abc import Sequence
from typing import Final

from pyswarm.common.rules.task_waits import task_error
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import overview_pb2 as pb

FAILURE_WINDOW_SECONDS: Final = 300.0


def restarts_among(snapshot: Snapshot, tasks: Sequence[Task], rights: Rights, *, now: float) -> dict[str, pb.Restarts]:
    """Return the restarts of some tasks of any services, by task id."""
    restarts: dict[str, pb.Restarts] = {}
    for service in filter(None, map(snapshot.service, {task.service_id for task in tasks if task.attempt})):
        restarts |= restarts_of(service, snapshot.tasks_of_service(service.id), rights, now=now)
    return {task.id: restarts[task.id] for task in tasks if task.id in restarts}


def restarts_of(service: Service, tasks: Sequence[Task], rights: Rights, *, now: float) -> dict[str, pb.Restarts]:
    """Return the restarts by live task id. `tasks` are all tasks of the service.

    A running task is left out once its slot's last failure is five minutes old.
    """
    running = TaskState.RUNNING
    ended = {(task.slot or task.node_id, task.attempt): task for task in tasks if task.status.state > running}
    restarts = {}
    for task in (t for t in tasks if t.is_live) if ended else ():
        slot, count = task.slot or task.node_id, 0
        while (earlier := ended.get((slot, task.attempt - count - 1))) and _is_restart(service, task, earlier=earlier):
            count += 1
        if not count:
            continue
        last = ended[slot, task.attempt - 1]
        if task.state is not running or last.status.timestamp >= now - FAILURE_WINDOW_SECONDS:
            restarts[task.id] = pb.Restarts(
                count=count,
                is_minimum=earlier is None and task.attempt > count,
                attempt=task.attempt,
                cause=rights.mask(task_error(last)) or "task: exited with status 0",
                ended_task_id=last.id,
                is_running=task.state is running,
            )
    return restarts


def _is_restart(service: Service, task: Task, *, earlier: Task) -> bool:
    is_same_run = (earlier.spec_version, earlier.job_iteration) == (task.spec_version, task.job_iteration)
    return is_same_run and (
        earlier.state.is_failure or (earlier.state is TaskState.COMPLETE and not service.spec.mode.is_job)
    )
