"""Translate the progress of a rolling reboot into the attributes of user events (pure)."""

from collections.abc import Iterator

from pyswarm.proto.model.reboots import RebootOperation, RebootPhase, Reboots, RebootState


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
