"""Describe node conditions and held evictions for `why` and `events` (pure)."""

from collections.abc import Iterable
from itertools import islice
from typing import Final, NamedTuple

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.silent_nodes import SILENT_REMEDY, describe_silent_nodes, is_silent
from pyswarm.common.rules.tasks.task_ends import is_node_fault
from pyswarm.manager.api.explain.verdicts import condition_remedy
from pyswarm.manager.core.tasks.names import node_removal_commands
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.conditions import NodeCondition, Severity
from pyswarm.proto.model.objects import Node, Task
from pyswarm.proto.model.states import NodeState

NODES_MAX: Final = 5
"""Nodes whose conditions are listed for one service."""


class ConditionNotes(NamedTuple):
    facts: tuple[str, ...] = ()
    remedies: tuple[str, ...] = ()


def conditions_of_node(node: Node) -> ConditionNotes:
    conditions = node.status.conditions
    facts = [f"condition {condition.summary}" for condition in conditions]
    if any(condition.severity is not Severity.NONE for condition in conditions):
        facts.append(
            "running tasks stay; affected new tasks go elsewhere, unless no eligible node is in better condition"
        )
    remedies = [condition_remedy(node, condition) for condition in conditions]
    if is_silent(node):
        facts.append("it gets no new tasks, and its tasks are not replaced until it is marked down")
        remedies.append(SILENT_REMEDY)
    return ConditionNotes(tuple(facts), tuple(remedies))


def down_node_remedies(node: Node) -> tuple[str, ...]:
    if node.status.state is not NodeState.DOWN:
        return ()
    remove = f"remove it: {node_removal_commands(node, node.id)}."
    if node.status.has_left:
        return (f"A machine that joins again is a new node, so {remove}",)
    return "Start the machine. If it runs, run `pyswarm doctor` on it.", f"If it is off for good, {remove}"


def conditions_of_tasks(snapshot: Snapshot, tasks: Iterable[Task]) -> ConditionNotes:
    """Return the conditions of the nodes that hold or refuse these tasks, or that failed to start them."""
    tasks = [task for task in tasks if task.node_id and (task.is_live or is_node_fault(task))]
    node_ids = sorted({task.node_id for task in tasks})
    nodes = [node for node in map(snapshot.node, node_ids) if node is not None]

    affected = islice((node for node in nodes if node.status.conditions), NODES_MAX)
    pairs = [(node, condition) for node in affected for condition in node.status.conditions]
    facts = [f"node {node_name(node)} has the condition {condition.summary}" for node, condition in pairs]
    remedies = [condition_remedy(node, condition) for node, condition in pairs]

    if types := sorted({task.status.node_condition for task in tasks if is_node_fault(task)}):
        facts.append(f"a start that fails because of the node ({', '.join(types)}) does not count as a restart attempt")

    if silence := describe_silent_nodes(nodes):
        facts.append(silence)
        remedies.append(SILENT_REMEDY)
    return ConditionNotes(tuple(facts), tuple(remedies))


def condition_changes(old: Node, new: Node) -> tuple[list[NodeCondition], list[NodeCondition]]:
    """Return the conditions that were raised, and those that were cleared."""
    before, after = ({item.type: item for item in node.status.conditions} for node in (old, new))
    return [after[type] for type in after if type not in before], [before[type] for type in before if type not in after]
