"""Start, resume and cancel a rolling reboot, for an admin or for the weekly window (pure). planner.py runs it."""

from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.core.tasks.node_reboots import current_operation, holds
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.features.reboots.checks import (
    ClusterHealth,
    degraded_service_ids,
    down_node_ids,
    last_replicas_refusal,
    refusal,
    turn_order,
)
from pyswarm.manager.features.reboots.window import validate_window, window_start
from pyswarm.manager.store.changes import Create, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import (
    FailedPrecondition,
    InvalidArgument,
    Problem,
    no_such_object,
)
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.reboots import (
    REBOOT_TIMEOUT_SECONDS,
    REBOOTS_ID,
    RebootOperation,
    RebootPhase,
    RebootResult,
    Reboots,
    RebootState,
    RebootStep,
    RebootWindow,
)

NOT_REQUIRED: Final = "it needs no reboot"
TIMEOUT_SECONDS_MAX: Final = 86_400


def new_operation(
    snapshot: Snapshot,
    health: ClusterHealth,
    node_ids: Sequence[str] | None,
    *,
    id: str,
    if_required: bool,
    timeout_seconds: float = 0.0,
    now: float,
) -> RebootOperation:
    """Return the operation for these nodes, or raise. With None it takes all nodes, and skips those that it must."""
    if not 0 <= timeout_seconds <= TIMEOUT_SECONDS_MAX:
        raise InvalidArgument(f"invalid reboot timeout ({timeout_seconds:g} s)", remedy="Use at most 24 hours.")
    _check_idle(snapshot, now)
    nodes = snapshot.nodes() if node_ids is None else (_require_node(snapshot, id) for id in dict.fromkeys(node_ids))
    degraded_ids = degraded_service_ids(snapshot, now=now)
    pending_ids: list[str] = []
    results: list[RebootResult] = []
    for node in sorted(nodes, key=lambda node: turn_order(health, node)):
        name = node_name(node)
        if if_required and not node.description.reboot_reason:
            results += [] if node_ids is None else [RebootResult(node.id, name, NOT_REQUIRED)]
        elif (obstacle := _start_refusal(snapshot, node, health, degraded_ids, now)) is None:
            pending_ids.append(node.id)
        elif node_ids is not None:
            raise FailedPrecondition(f"node {name} cannot be rebooted: {obstacle.message}", remedy=obstacle.remedy)
        elif not node.status.has_left:
            results.append(RebootResult(node.id, name, f"{obstacle.message}. {obstacle.remedy}"))
    return RebootOperation(
        id=id,
        state=RebootState.RUNNING,
        started_at=now,
        if_required=if_required,
        pending_node_ids=tuple(pending_ids),
        results=tuple(results),
        down_node_ids=down_node_ids(snapshot),
        degraded_service_ids=degraded_ids,
        timeout_seconds=timeout_seconds or REBOOT_TIMEOUT_SECONDS,
    )


def start(snapshot: Snapshot, operation: RebootOperation) -> Plan:
    return _write(snapshot, replace(_stored(snapshot), operation=operation), "a rolling reboot was started")


def resume(snapshot: Snapshot, *, skip: bool, now: float) -> Plan:
    """Try the current node again, or with `skip` continue without it and without the nodes that are down now."""
    operation = _require_operation(snapshot)
    step = operation.step
    if step is None or (operation.state is RebootState.RUNNING and not skip):
        return Plan()
    if step.phase is RebootPhase.REBOOTING:
        raise FailedPrecondition(
            f"node {step.hostname} cannot be skipped: it has been asked to reboot",
            remedy="Wait until it is back, or until the operation stops.",
        )
    resumed = replace(operation, state=RebootState.RUNNING, step=replace(step, since=now), message="", remedy="")
    if not skip:
        return _write(snapshot, replace(_stored(snapshot), operation=resumed), "the rolling reboot was resumed")
    resumed = with_result(resumed, "" if step.phase is RebootPhase.RECOVERING else "an admin skipped it")
    resumed = replace(resumed, down_node_ids=down_node_ids(snapshot))
    plan = _write(snapshot, replace(_stored(snapshot), operation=resumed), f"node {step.hostname} was skipped")
    return plan + Plan(restore_availability(snapshot, step, now=now))


def cancel(snapshot: Snapshot, *, now: float) -> Plan:
    """The step is stored with the cancelled operation, because a reboot that was requested may still happen."""
    operation = _require_operation(snapshot)
    cancelled = replace(operation, state=RebootState.CANCELLED, ended_at=now, message="", remedy="")
    plan = _write(snapshot, replace(_stored(snapshot), operation=cancelled), "the rolling reboot was cancelled")
    return plan if operation.step is None else plan + Plan(restore_availability(snapshot, operation.step, now=now))


def set_window(snapshot: Snapshot, window: RebootWindow | None) -> Plan:
    if window is not None:
        validate_window(window)
    reboots = _stored(snapshot)
    if window == reboots.window:
        return Plan()
    return _write(snapshot, replace(reboots, window=window), "the reboot window was changed")


def plan_window(
    snapshot: Snapshot, reboots: Reboots, health: ClusterHealth, *, now: float, new_id: Callable[[], str]
) -> Plan:
    """Start at most one operation in each window, and none while an admin has yet to deal with a stopped one."""
    if reboots.window is None or current_operation(snapshot) is not None or _unconfirmed_step(snapshot, now):
        return Plan()
    opened_at = window_start(reboots.window, now=now)
    was_cancelled = reboots.operation is not None and reboots.operation.state is RebootState.CANCELLED
    cancelled_at = reboots.operation.ended_at if reboots.operation is not None and was_cancelled else 0.0
    ends_at = opened_at + reboots.window.duration_seconds
    # A time after this window was stored by a clock that ran ahead, and must not block the windows until then.
    if opened_at > now or any(opened_at <= time < ends_at for time in (reboots.window_used_at, cancelled_at)):
        return Plan()
    operation = new_operation(snapshot, health, None, id=new_id(), if_required=True, now=now)
    if not operation.pending_node_ids:
        return Plan()
    operation = replace(operation, window_ends_at=ends_at)
    return _write(snapshot, replace(reboots, operation=operation, window_used_at=now), "the reboot window is open")


def restore_availability(snapshot: Snapshot, step: RebootStep, *, now: float) -> tuple[Update, ...]:
    """Undo the operation's pause or drain, unless someone has changed the node's availability since."""
    node = snapshot.node(step.node_id)
    if node is None or not holds(step, node):
        return ()
    spec = replace(node.spec, availability=step.earlier_availability)
    return (Update(replace(node, spec=spec, availability_since=now)),)


def with_result(operation: RebootOperation, skip_reason: str) -> RebootOperation:
    """End the current node's turn."""
    assert operation.step is not None
    result = RebootResult(operation.step.node_id, operation.step.hostname, skip_reason)
    return replace(operation, step=None, results=(*operation.results, result), message="")


def _start_refusal(
    snapshot: Snapshot, node: Node, health: ClusterHealth, degraded_ids: Sequence[str], now: float
) -> Problem | None:
    if is_lost(node):
        return Problem("it is down", f"`pyswarm why {node.id}` explains it.")
    return refusal(snapshot, node, health, now=now) or last_replicas_refusal(snapshot, node, degraded_ids, now=now)


def _check_idle(snapshot: Snapshot, now: float) -> None:
    if (operation := current_operation(snapshot)) is not None:
        raise FailedPrecondition(
            f"another rolling reboot is {operation.state.name.lower()}",
            remedy="`pyswarm node reboot --status` shows it, and --cancel ends it.",
        )
    if (step := _unconfirmed_step(snapshot, now)) is not None:
        raise FailedPrecondition(
            f"node {step.hostname} may still be rebooting for the operation that was cancelled",
            remedy="Try again when it is back, or when that operation's timeout has passed.",
        )


def _unconfirmed_step(snapshot: Snapshot, now: float) -> RebootStep | None:
    operation = _stored(snapshot).operation
    if operation is None or (step := operation.step) is None or step.phase is not RebootPhase.REBOOTING:
        return None
    node = snapshot.node(step.node_id)
    is_same_boot = node is not None and node.description.instance_id == step.instance_id
    return step if is_same_boot and now < step.since + operation.timeout_seconds else None


def _require_node(snapshot: Snapshot, node_id: str) -> Node:
    if (node := snapshot.node(node_id)) is None:
        raise no_such_object("node", node_id)
    return node


def _require_operation(snapshot: Snapshot) -> RebootOperation:
    if (operation := current_operation(snapshot)) is None:
        raise FailedPrecondition(
            "no rolling reboot is running or stopped", remedy="`pyswarm node reboot --status` shows the last one."
        )
    return operation


def _stored(snapshot: Snapshot) -> Reboots:
    return snapshot.find(Reboots, REBOOTS_ID) or Reboots(REBOOTS_ID)


def _write(snapshot: Snapshot, reboots: Reboots, why: str) -> Plan:
    exists = snapshot.find(Reboots, REBOOTS_ID) is not None
    return Plan((Update(reboots) if exists else Create(reboots),), why=why)
