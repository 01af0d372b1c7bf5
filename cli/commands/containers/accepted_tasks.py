"""Read the tasks that a node's agent has accepted from the agent's journal, for the CLI.

Only the fields that show whether a container is still pending are decoded. `worker/agent/tasks/journal.py` writes the
journal and describes its format.
"""

from contextlib import suppress
from pathlib import Path

from msgspec import Struct, json
from msgspec.structs import replace

from pyswarm.proto.model.objects import Task, TaskStatus
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.paths import NodePaths


class AcceptedTask(Struct, frozen=True):
    """`status` is the one that the task has reached on the node."""

    task: Task
    service_name: str = ""
    status: TaskStatus = TaskStatus()

    @property
    def name(self) -> str:
        """The name of the task's container."""
        return f"{self.service_name}.{self.task.slot or self.task.node_id}.{self.task.id}"

    @property
    def is_pending(self) -> bool:
        """Whether the task should run but has not started yet."""
        return self.status.state < TaskState.RUNNING and self.task.desired_state <= TaskState.COMPLETE


class _Line(Struct, frozen=True):
    id: str
    accepted: AcceptedTask | None = None
    status: TaskStatus | None = None


def journal_file(paths: NodePaths) -> Path:
    return paths.worker / "tasks" / "tasks.log"


def read_accepted_tasks(paths: NodePaths) -> dict[str, AcceptedTask]:
    """Return the tasks by id; none on a node without an agent. Raises OSError."""
    try:
        texts = journal_file(paths).read_bytes().splitlines()
    except FileNotFoundError:
        return {}
    tasks: dict[str, AcceptedTask] = {}
    decoder = json.Decoder(_Line)
    for text in texts:
        with suppress(ValueError):  # the agent is writing this line, or a power cut has torn it
            line = decoder.decode(text)
            if line.accepted is not None:
                tasks[line.id] = line.accepted
            elif line.status is None:
                tasks.pop(line.id, None)
            elif line.id in tasks:
                tasks[line.id] = replace(tasks[line.id], status=line.status)
    return tasks
