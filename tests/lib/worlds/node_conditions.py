"""Node conditions for tests of the managers, and a `World` whose nodes can be half broken."""

from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.conditions import NodeCondition
from pyswarm.proto.model.objects import Node, Task, TaskStatus
from pyswarm.proto.model.states import TaskState


def with_conditions(node: Node, *types: str) -> Node:
    conditions = tuple(NodeCondition(type, f"message of {type}", f"Remedy for {type}.", since=1.0) for type in types)
    return replace(node, status=replace(node.status, conditions=conditions))


class GrayWorld(World):
    def __init__(self, nodes: int = 3) -> None:
        super().__init__(nodes)
        self.rejecting: dict[str, str] = {}
        """Nodes that reject every new task, each with the condition type that its agent reports as the cause, or ""."""
        self.rejections: list[str] = []
        """The node of each rejection so far."""

    def set_conditions(self, node_id: str, *types: str) -> None:
        node = self.snapshot.node(node_id)
        assert node is not None
        self.apply([Update(with_conditions(node, *types))])

    def run_for(self, seconds: float) -> None:
        end = self.clock.now() + seconds
        while self.clock.now() < end and self.round(not_after=end) is not None:
            pass

    def nodes_running(self, name: str) -> list[str]:
        return sorted(task.node_id for task in self.running(name))

    def _agent_step(self, task: Task) -> bool:
        if task.node_id not in self.rejecting or task.state >= TaskState.READY or not task.is_wanted:
            return super()._agent_step(task)
        self.rejections.append(task.node_id)
        cause = self.rejecting[task.node_id]
        status = TaskStatus(TaskState.REJECTED, self.clock.now(), err="no space left", node_condition=cause)
        return self.apply([Update(replace(task, status=status))])
