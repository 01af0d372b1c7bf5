"""The digests of the assignments that this agent holds, with which it resumes its next session (no I/O).

The leader computes them (manager/core/dispatcher/resume.py). They are kept only in memory: a new process has no secrets
or logins, and needs the complete set.
"""

from collections.abc import Collection, Mapping

from pyswarm.proto.codec.digests import item_key, status_digest
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.worker.agent.dispatcher.assignments import AssignmentUpdate

UNKNOWN = 0
"""A placeholder digest, which makes the leader resend or withdraw the item."""


class HeldAssignments:
    def __init__(self) -> None:
        self._digests: dict[str, int] = {}
        self._tasks: dict[str, bool] = {}
        """Maps each task id to whether the task had already ended when it was last sent."""

    def __bool__(self) -> bool:
        return bool(self._digests)

    @property
    def task_ids(self) -> Collection[str]:
        return self._tasks.keys()

    def record(self, update: AssignmentUpdate, digests: Mapping[str, int]) -> None:
        """Record an update that the agent has applied, with the digests of its message."""
        if update.is_complete:
            self.clear()
        self._digests.update(digests)
        for accepted in update.tasks:
            self._tasks[accepted.task.id] = accepted.task.state.is_terminal
        for task_id in update.parse_errors:
            self._tasks[task_id] = False
        for kind, id in update.withdrawn:
            self._digests.pop(item_key(kind, id), None)
            if kind == "task":
                self._tasks.pop(id, None)

    def clear(self) -> None:
        """Make the next session start with the complete set."""
        self._digests.clear()
        self._tasks.clear()

    def digests(self, known_task_ids: Collection[str]) -> dict[str, int]:
        """Return the digests for opening a session. A live task without a local status is requested again."""
        if not self._digests:
            return {}
        missing = [id for id, has_ended in self._tasks.items() if not has_ended and id not in known_task_ids]
        return self._digests | {item_key("task", id): UNKNOWN for id in missing}


def statuses_to_report(statuses: Mapping[str, TaskStatus], stored: Collection[int]) -> dict[str, TaskStatus]:
    """Return the statuses whose digests are not among those that the leader has stored."""
    digests = frozenset(stored)
    return {id: status for id, status in statuses.items() if status_digest(id, status) not in digests}
