"""Stop the tasks of a restored state that the nodes contradict (pure). The orchestrator replaces them at once."""

from msgspec.structs import replace

from pyswarm.common.rules.tasks.slot_history import age_key, slot_key
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.states import TaskState


class OutdatedTasks:
    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._stopped: dict[str, Task] = {}

    def stop(self, task_id: str) -> None:
        """Stop a replica's live task. A job's task is left to the job's own rules."""
        task = self._snapshot.task(task_id)
        service = None if task is None else self._snapshot.service(task.service_id)
        if task is None or service is None or not task.is_live or service.spec.mode.is_job:
            return
        self._stopped[task.id] = stopped_for_restore(task)

        # The orchestrator reads why a slot is empty from its newest task, which may be that of a failed update.
        tasks = self._snapshot.tasks_by_id(service.id).values()
        newest = max((other for other in tasks if slot_key(service, other) == slot_key(service, task)), key=age_key)
        if not newest.is_wanted:
            self._stopped[newest.id] = stopped_for_restore(newest)

    def changes(self) -> list[Update]:
        return [Update(task) for task in self._stopped.values()]


def stopped_for_restore(task: Task) -> Task:
    reason = ReasonCode.MANAGERS_RESTORED.of()
    desired_state = max(task.desired_state, TaskState.SHUTDOWN)
    return replace(task, desired_state=desired_state, stop_why=str(reason), stop_reason=reason)
