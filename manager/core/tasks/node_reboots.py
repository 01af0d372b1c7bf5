"""Read from the store which node is away for a rolling reboot (pure). manager/features/reboots carries it out."""

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.reboots import REBOOTS_ID, RebootOperation, RebootPhase, Reboots, RebootState, RebootStep
from pyswarm.proto.model.states import Availability, NodeState


def current_operation(snapshot: Snapshot) -> RebootOperation | None:
    """Return the operation that is running or stopped."""
    reboots = snapshot.find(Reboots, REBOOTS_ID)
    operation = reboots.operation if reboots is not None else None
    return operation if operation is not None and operation.is_unfinished else None


def active_step(snapshot: Snapshot) -> RebootStep | None:
    """Return the step of a running operation once its node's turn has really begun."""
    operation = current_operation(snapshot)
    if operation is None or operation.state is not RebootState.RUNNING or operation.step is None:
        return None
    return None if operation.step.phase is RebootPhase.CHECKING else operation.step


def reboot_request(snapshot: Snapshot, node_id: str) -> RebootStep | None:
    """Return the step if the node is asked to reboot now."""
    step = active_step(snapshot)
    return step if step is not None and step.node_id == node_id and step.phase is RebootPhase.REBOOTING else None


def is_awaited(snapshot: Snapshot, node_id: str) -> bool:
    """Whether the node is away for a reboot, or has not returned from one, so that its data must wait for it."""
    reboots = snapshot.find(Reboots, REBOOTS_ID)
    operation = reboots.operation if reboots is not None else None
    if operation is None or (step := operation.step) is None or step.node_id != node_id:
        return False
    if operation.is_unfinished:
        return step.phase is not RebootPhase.CHECKING or bool(step.instance_id)
    # Cancelling does not interrupt a reboot that was requested.
    node = snapshot.node(node_id)
    if node is None or step.phase is not RebootPhase.REBOOTING or node.description.instance_id != step.instance_id:
        return False
    return node.status.state is not NodeState.READY and node.status.changed_at < step.since + operation.timeout_seconds


def rebooting_node_ids(snapshot: Snapshot) -> frozenset[str]:
    """Return the nodes that were asked to reboot and are away. A missed deadline stops the operation, and ends this."""
    step = active_step(snapshot)
    node = snapshot.node(step.node_id) if step is not None and step.phase is RebootPhase.REBOOTING else None
    return frozenset() if node is None or node.status.state is NodeState.READY else frozenset([node.id])


def is_held_for_reboot(snapshot: Snapshot, node: Node) -> bool:
    """Whether the node is paused or drained by the operation, and not by an admin or itself."""
    step = active_step(snapshot)
    return step is not None and holds(step, node)


def may_lift_drain(snapshot: Snapshot, node: Node) -> bool:
    """Whether the operation is draining the node, and can let it take tasks again: an admin's pause would remain."""
    step = active_step(snapshot)
    if step is None or step.phase is not RebootPhase.DRAINING:
        return False
    return holds(step, node) and step.earlier_availability is Availability.ACTIVE


def holds(step: RebootStep, node: Node) -> bool:
    return step.node_id == node.id and 0 < step.availability_since == node.availability_since
