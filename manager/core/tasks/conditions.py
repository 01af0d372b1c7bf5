"""Decide how a node's conditions affect a task (pure).

The scheduler and the orchestrators share these rules, so that they never disagree.
"""

from collections.abc import Sequence

from pyswarm.common.rules.tasks.task_ends import was_withdrawn
from pyswarm.manager.core.tasks.network_support import NetworkRequirement, network_requirement
from pyswarm.proto.model.conditions import (
    DISK_FULL,
    DISK_LOW,
    DNS_UNAVAILABLE,
    INODES_EXHAUSTED,
    NETWORK_UNAVAILABLE,
    NodeCondition,
    Severity,
)
from pyswarm.proto.model.networks import NetworkReference
from pyswarm.proto.model.objects import Node, Task
from pyswarm.proto.model.states import TaskState


def blocking_types(node: Node) -> tuple[str, ...]:
    """Return the types of the node's conditions that keep at least some tasks away."""
    conditions = node.status.conditions
    return tuple([condition.type for condition in conditions if condition.severity]) if conditions else ()


def is_short_of_space(node: Node | None) -> bool:
    return node is not None and any(c.type in (DISK_LOW, DISK_FULL, INODES_EXHAUSTED) for c in node.status.conditions)


def has_full_disk(node: Node | None) -> bool:
    return node is not None and any(c.type in (DISK_FULL, INODES_EXHAUSTED) for c in node.status.conditions)


def worst_condition(node: Node, networks: Sequence[NetworkReference]) -> NodeCondition | None:
    """Return the most severe of the node's conditions that affect a task on these networks."""
    affecting = (c for c in node.status.conditions if c.severity and _affects(c, networks))
    return max(affecting, key=lambda condition: condition.severity, default=None)


def severity_of(node: Node, networks: Sequence[NetworkReference]) -> Severity:
    condition = worst_condition(node, networks) if node.status.conditions else None
    return Severity.NONE if condition is None else condition.severity


def _affects(condition: NodeCondition, networks: Sequence[NetworkReference]) -> bool:
    if condition.type == NETWORK_UNAVAILABLE:
        return (
            network_requirement(networks, ()) is not NetworkRequirement.VERSION
        )  # tasks on `host` or `none` need nothing set up
    if condition.type == DNS_UNAVAILABLE:
        return network_requirement(networks, ()) >= NetworkRequirement.OVERLAY
    return True


def cannot_have_started(task: Task, node: Node | None) -> bool:
    """Return whether a withdrawn task is on a node that is too broken to start it, and may never report on it."""
    if node is None or task.state >= TaskState.STARTING or not was_withdrawn(task):
        return False
    return any(condition.severity is Severity.UNRESPONSIVE for condition in node.status.conditions)


def may_run(task: Task, node: Node | None) -> bool:
    """Whether a task was sent to its node, which has not reported its end. A lost node's silence proves nothing."""
    return TaskState.ASSIGNED <= task.state <= TaskState.RUNNING and not cannot_have_started(task, node)
