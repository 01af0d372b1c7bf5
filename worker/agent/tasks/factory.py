"""Create the controllers of a node's tasks. Importing this module loads all the code that drives a task."""

from collections.abc import Sequence

from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.controller import TaskController
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.resources import TaskResources, resource_kinds


class TaskFactory:
    def __init__(self, context: TaskContext) -> None:
        self._context = context
        self._resource_kinds = resource_kinds(context)

    def controller(self, accepted: AcceptedTask) -> TaskController:
        return TaskController(accepted, self._context, self._resource_kinds)

    def leftover_resources(self, task_id: str, companion_ids: Sequence[str]) -> TaskResources:
        """Return the resources that a previous agent may have prepared for a task that is no longer assigned."""
        return TaskResources(task_id, self._resource_kinds, may_exist=True, companion_ids=companion_ids)
