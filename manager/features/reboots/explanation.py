"""A rolling reboot in `pyswarm why NODE` (pure)."""

from collections.abc import Iterator

from msgspec.structs import replace

from pyswarm.manager.api.explain.explanation import Explanation
from pyswarm.manager.core.tasks.node_reboots import current_operation
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.reboots import RebootState


def with_reboot_facts(snapshot: Snapshot, explanation: Explanation, _now: float) -> Explanation:
    if (node := snapshot.node(explanation.id)) is None:
        return explanation
    facts, remedies = _facts(snapshot, node), _remedies(snapshot, node)
    return replace(explanation, facts=(*explanation.facts, *facts), remedies=(*remedies, *explanation.remedies))


def _facts(snapshot: Snapshot, node: Node) -> Iterator[str]:
    if reason := node.description.reboot_reason:
        yield f"needs a reboot: {reason}"
    if (operation := current_operation(snapshot)) is None:
        return
    if node.id in operation.pending_node_ids:
        yield f"waits for its turn in a rolling reboot, which is {operation.state.name.lower()}"
    elif (step := operation.step) is not None and step.node_id == node.id:
        if operation.state is RebootState.STOPPED:
            yield f"the rolling reboot stopped at this node: {operation.message}"
        else:
            detail = operation.message and f" ({operation.message})"
            yield f"has its turn in a rolling reboot: {step.phase.name.lower()}{detail}"


def _remedies(snapshot: Snapshot, node: Node) -> tuple[str, ...]:
    operation = current_operation(snapshot)
    if operation is None or operation.step is None or operation.step.node_id != node.id or not operation.remedy:
        return ()
    return (operation.remedy,)
