"""A rolling reboot in `pyswarm why NODE` and in events (pure)."""

from collections.abc import Iterator

from pyswarm.manager.core.tasks.node_reboots import current_operation
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.reboots import RebootOperation, RebootPhase, Reboots, RebootState


def reboot_facts(snapshot: Snapshot, node: Node) -> Iterator[str]:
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


def reboot_remedies(snapshot: Snapshot, node: Node) -> tuple[str, ...]:
    operation = current_operation(snapshot)
    if operation is None or operation.step is None or operation.step.node_id != node.id or not operation.remedy:
        return ()
    return (operation.remedy,)


def reboot_events(old: object, new: Reboots) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield a node's id and the attributes of its event, whenever its turn advances."""
    if (after := new.operation) is None:
        return
    before = old.operation if isinstance(old, Reboots) else None
    if before is None or before.id != after.id:
        before = RebootOperation()
    for result in after.results[len(before.results) :]:
        outcome = {"reboot": "skipped", "message": result.skip_reason} if result.skip_reason else {"reboot": "done"}
        yield result.node_id, {"name": result.hostname, **outcome}
    if (step := after.step) is None:
        return
    earlier_phase = RebootPhase.UNSET if before.step is None else before.step.phase
    if after.state is not RebootState.RUNNING and after.state is not before.state:
        message = {"message": after.message} if after.message else {}
        yield step.node_id, {"name": step.hostname, "reboot": after.state.name.lower(), **message}
    elif after.state is not before.state or step.phase is not earlier_phase:
        yield step.node_id, {"name": step.hostname, "reboot": step.phase.name.lower()}
