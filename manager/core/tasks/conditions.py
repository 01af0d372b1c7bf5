"""Decide how a node's conditions affect a task, and whether a task ended through no fault of its own (pure).

The scheduler and the orchestrators share these rules, so that they never disagree.
"""

from collections.abc import Sequence

from pyswarm.common.rules.slot_health import was_stopped_with_service
from pyswarm.common.rules.state_reasons import stop_reason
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
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.states import TaskState


def blocking_types(node: Node) -> tuple[str, ...]:
    """Return the types of the node's conditions that keep at least some tasks away."""
    conditions = node.status.conditions
    return tuple([condition.type for condition in conditions if condition.severity]) if conditions else ()


def is_short_of_space(node: Node | None) -> bool:
    return node is not None and any(c.type in (DISK_LOW, DISK_FULL, INODES_EXHAUSTED) for c in node.status.conditions)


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


def is_node_fault(task: Task) -> bool:
    """Return whether the task failed to start because of its node."""
    return bool(task.status.node_condition) and task.state.is_failure


def was_withdrawn(task: Task) -> bool:
    """Return whether the task was taken off its node, because of a condition there, before it ran."""
    return task.move is not None and not task.is_wanted and not task.status.running_at


def was_stopped_for_volume(task: Task) -> bool:
    return stop_reason(task).code == ReasonCode.STOPPED_FOR_VOLUME


def counts_as_attempt(task: Task) -> bool:
    """Return whether the task counts against its restart policy's `max_attempts`."""
    was_stopped = was_stopped_for_volume(task) or was_stopped_with_service(task)
    return not (was_stopped or is_node_fault(task) or was_withdrawn(task))


def cannot_have_started(task: Task, node: Node | None) -> bool:
    """Return whether a withdrawn task is on a node that is too broken to start it, and may never report on it."""
    if node is None or task.state >= TaskState.STARTING or not was_withdrawn(task):
        return False
    return any(condition.severity is Severity.UNRESPONSIVE for condition in node.status.conditions)
