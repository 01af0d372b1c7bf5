"""Tell a server from a program that must not run twice, such as an import, a bot or a scheduler (pure).

It matters only for a service that leaves its restarts or its update order to that (common/specs/inferred_settings.py).
"""

from typing import Final

from pyswarm.common.rules.tasks.task_ends import has_exited
from pyswarm.common.specs.inferred_settings import RESTART_LABEL, is_inferred
from pyswarm.proto.model.objects import Service, Task, TaskStatus
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.states import TaskState

SERVERS_ONLY: Final = "restart-servers-only"
"""This rule's name in `Service.deferred_defaults`."""

NO_SERVER: Final = "it has no `restart:` setting, and has neither passed a health check nor listened on a port"


def has_failed_for_good(service: Service, task: Task) -> bool:
    """Whether the task's program has failed, and is not restarted because nothing shows that it is a server."""
    if SERVERS_ONLY in service.deferred_defaults or not is_inferred(service.spec, RESTART_LABEL):
        return False
    return _has_program_failed(task) and not has_served(task)


def has_served(task: Task) -> bool:
    """Whether the task, or an earlier one of its slot, has passed a check or has listened."""
    return shows_server(task.status) or (task.earlier is not None and task.earlier.has_served)


def shows_server(status: TaskStatus) -> bool:
    return status.has_served or status.is_checked or is_listening(status)


def is_listening(status: TaskStatus) -> bool:
    """Whether a task has a TCP port that others can reach."""
    return status.listeners is not None and bool(status.listeners.ports)


def _has_program_failed(task: Task) -> bool:
    """A task also fails if its program cannot be started, or if its machine goes down."""
    container = task.status.container_status
    has_exit_status = task.state is TaskState.FAILED and container is not None and container.exit_code != 0
    return has_exit_status and has_exited(task) and known_reason(task.status.reason).code != ReasonCode.CONTAINER_ERROR
