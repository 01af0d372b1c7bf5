"""The remedy for a task's failure whose cause is not in its output: a rejection, or a lack of memory (pure)."""

from collections.abc import Iterable

from pyswarm.common.values.units import format_bytes
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import TaskState

_MIB = 1024 * 1024


def failure_remedy(service: Service, tasks: Iterable[Task]) -> str:
    """Return the remedy for the latest failure among `tasks`, or "" if the task's output must tell."""
    last = max((task for task in tasks if task.state.is_failure), key=lambda task: task.status.timestamp, default=None)
    if last is None or last.status.node_condition:
        return ""

    name = service.spec.name
    if last.state is TaskState.REJECTED:
        return (
            f"It has not started, so it has no output: `pyswarm service ps --no-trunc {name}` has the whole error. "
            "If that is about its image, correct the name or tag, push the image, or log in to its registry."
        )
    if not was_killed_for_memory(last):
        return ""

    # A failed update may have been rolled back, to another limit than the one that was too low.
    if last.spec_version != service.spec_version:
        return "That version ran out of memory. Give it a higher memory limit, or have the program use less."
    if limit_bytes := service.spec.task_template.resources.limits.memory_bytes:
        return (
            f"It needs more memory than its limit of {format_bytes(limit_bytes)}. Raise that, as with `pyswarm service "
            f"update --limit-memory {2 * limit_bytes // _MIB}M {name}`, and in its Compose file if it has one."
        )
    return (
        "It has no memory limit, so its node has probably run out. To place it on a node with room, run "
        f"`pyswarm service update --reserve-memory SIZE {name}`."
    )


def was_killed_for_memory(task: Task) -> bool:
    return task.status.container_status is not None and task.status.container_status.oom_killed
