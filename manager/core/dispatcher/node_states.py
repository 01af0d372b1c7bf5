"""A node's record after a change of its state (pure). serving/state_writer.py stores it."""

from msgspec.structs import replace

from pyswarm.common.rules.silent_nodes import is_silent
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.reasons import ReasonCode, structured
from pyswarm.proto.model.states import NodeState


def updated_node(node: Node, state: NodeState, *, now: float) -> Node | None:
    """Return the node in `state`, or None if it needs no write."""
    if state is NodeState.DOWN:
        return None if node.status.state is state else in_state(node, state, "heartbeat failure", now=now)
    if is_lost(node) or is_silent(node) == (state is NodeState.UNKNOWN):
        return None
    reason = ReasonCode.SILENT.of() if state is NodeState.UNKNOWN else ""
    changed = in_state(node, state, str(reason), now=now)
    # The session goes on, so the agent will not report its network problems again.
    status = replace(changed.status, reason=structured(reason), network_troubles=node.status.network_troubles)
    return replace(changed, status=status)


def in_state(node: Node, state: NodeState, message: str, *, now: float) -> Node:
    """Return the node as it is when a session begins or ends. Its network problems last for one session."""
    changed_at = node.status.changed_at if node.status.state is state else now
    status = replace(
        node.status, state=state, message=message, changed_at=changed_at, network_troubles=(), is_restarting=False
    )
    return replace(node, status=replace(status, reason=None))
