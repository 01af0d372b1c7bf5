"""Node drain and task moves: decide which tasks of a replicated service to move now, and which moves are over (pure).

A task is moved if it runs on a drained node or is marked to be moved (rebalance.py, overcommit.py). Its slot gets a new
task first and keeps the old one until the new one runs; a stop-first service keeps it until the images are there. The
service's move configuration limits how many slots are disrupted at once, whatever the cause. A drained node is vacated
in any case once its timeout is over (reconcile.py); a marked task that could not be moved in time stays where it is.
"""

from collections.abc import Container, Mapping

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.health import assess
from pyswarm.common.rules.mount_claims import has_exclusive_mount, has_writable_mount
from pyswarm.common.rules.persistence import keeps_identity
from pyswarm.common.rules.slot_health import stable_at
from pyswarm.common.rules.slot_history import SlotKey
from pyswarm.manager.core.health.assessor import LostNodes
from pyswarm.manager.core.orchestrator.restart import restart_after_exit
from pyswarm.manager.core.orchestrator.slots import Slot
from pyswarm.manager.core.tasks.placement import has_stopping_task, is_drained, is_lost
from pyswarm.manager.core.tasks.prefetch import prefetch_state
from pyswarm.manager.core.volumes.cluster_users import cluster_volumes_on
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import not_a_member
from pyswarm.proto.model.objects import Move, Node, Service, Task
from pyswarm.proto.model.states import Availability, PrefetchState, TaskState, UpdateOrder

_DEADLINE_JITTER_SECONDS = 1.0
"""The tolerance for comparing deadlines, which shift slightly when a request is repeated."""


MOVE_TIMEOUT_SECONDS = 300.0
"""How long a marked task waits for its replacement to run, or for that task's download to advance."""


class MoveStep(Struct, frozen=True):
    """The next actions: tasks to stop (with the reason), slots that get a new task, and moves to cancel."""

    stop: tuple[tuple[Task, str], ...] = ()
    replace: tuple[tuple[Slot, str], ...] = ()
    unmark: tuple[Task, ...] = ()
    recheck_times: tuple[float, ...] = ()


def decide_moves(
    snapshot: Snapshot, service: Service, slots: Mapping[SlotKey, Slot], *, staying_ids: Container[str] = (), now: float
) -> MoveStep:
    """Return the next step of all moves of a service. The tasks in `staying_ids` do not move yet (drain_order.py)."""
    stop: list[tuple[Task, str]] = []
    unmark: list[Task] = []
    recheck_times: list[float] = []
    waiting: list[tuple[Slot, str]] = []
    pulled: list[tuple[Slot, str]] = []
    node_ids = {task.node_id for slot in slots.values() for task in slot.live}
    drained = {id for id in node_ids if (node := snapshot.node(id)) is not None and is_drained(node)}
    for slot in slots.values():
        if not slot.live or (len(slot.live) == 1 and slot.live[0].move is None and slot.live[0].node_id not in drained):
            continue
        move_reasons = {t.id: reason for t in slot.live if (reason := reason_to_move(snapshot, t, now=now))}
        if not move_reasons:
            stop += [(task, "its slot has another running task") for task in _surplus(slot)]
            continue
        reason = next(iter(move_reasons.values()))
        staying = [t for t in slot.live if t.id not in move_reasons]
        move = slot.live[0].move
        progressed_at = _progressed_at(staying[-1], move) if staying and move is not None else 0.0
        overdue = [t for t in slot.live if _is_overdue(snapshot, t, progressed_at, now)]
        if any(t.state is TaskState.RUNNING for t in staying):
            stop += [(t, move_reasons[t.id]) for t in slot.live if t.id in move_reasons]
        elif overdue:
            unmark += overdue
            stop += [(t, "the move timed out, so the task that it was to replace stays") for t in staying]
        else:
            recheck_times += [at for t in slot.live if (at := _move_deadline(snapshot, t, progressed_at)) is not None]
            if any(prefetch_state(t) is PrefetchState.PULLED for t in staying):
                pulled.append((slot, reason))
            elif not staying and len(slot.live) > 1:
                # The old task and its replacement must both move. Keep only the newer one until the next task runs.
                stop += [(task, move_reasons[task.id]) for task in slot.live[:-1]]
            # While a task stopped by an earlier move may still run, a new one would be a third container. Its end
            # triggers another pass.
            elif not staying and not has_stopping_task(snapshot, slot.tasks):
                start_after = _may_start_at(service, slot, now)
                recheck_times += [] if start_after is None else [start_after]
                if start_after is not None and start_after <= now and slot.live[0].id not in staying_ids:
                    waiting.append((slot, reason))
    # Slots may have gone down during a prefetch, so the stop that follows it needs the budget again.
    stopping, stable_times = _within_budget(snapshot, service, slots, pulled, set(), now)
    stop += [(task, reason) for slot, reason in stopping for task in slot.live if not task.is_prefetching]
    recheck_times += stable_times
    moving = {key for key, slot in slots.items() if _is_moving(snapshot, slot, now)} if waiting else set()
    started, stable_times = _within_budget(snapshot, service, slots, waiting, moving, now)
    return MoveStep(tuple(stop), tuple(started), tuple(unmark), (*recheck_times, *stable_times))


def reason_to_move(snapshot: Snapshot, task: Task, *, now: float) -> str:
    """Return why a running task should be moved, or "" if it may stay or must leave at once."""
    if task.state is not TaskState.RUNNING or not task.is_live:
        return ""
    node = snapshot.node(task.node_id)
    if node is None or is_lost(node):
        return ""
    if is_drained(node):
        reason = f"node {node.description.hostname or node.id} is drained (index {node.version})"
        return reason if now < drain_deadline(node) else ""
    return task.move.why if task.move is not None else ""


def drain_deadline(node: Node) -> float:
    """Return when the tasks of a drained node must have left it."""
    return node.availability_since + node.spec.drain_timeout_seconds


def starts_first(service: Service) -> bool:
    """Whether a slot's new task runs before the old one stops.

    Tasks that write a volume or a host path overlap only if the move order is explicitly start-first, and never if the
    mount is exclusive. Tasks of a stable slot never overlap, nor do those that share an identity.
    """
    if service.spec.stable_slots or keeps_identity(service.spec):
        return False
    order, template = service.spec.move_config.order, service.spec.task_template
    if order is not UpdateOrder.UNSET:
        return order is UpdateOrder.START_FIRST and not has_exclusive_mount(template)
    if has_writable_mount(template):
        return False
    is_single = service.spec.replicas_max == 1
    return not is_single or service.spec.update_config.order is UpdateOrder.START_FIRST


def disruption_budget(service: Service, slots: int) -> int:
    """Return how many slots may be disrupted at once."""
    return service.spec.move_config.parallelism or max(1, -(-slots // 4))


def request_drain(snapshot: Snapshot, node_id: str, *, seconds: float | None, now: float) -> Plan:
    """Drain a node at its own request, within `seconds` or else its drain timeout. Raises NotFound.

    A drain in progress can only be shortened, so a repeated request changes nothing.
    """
    node = snapshot.node(node_id)
    if node is None:
        raise not_a_member(node_id)
    is_drained = node.spec.availability is Availability.DRAIN
    # Only a timeout of 0 stops tasks whose cluster volumes are still being copied.
    aborts_copy = seconds == 0 and node.spec.drain_timeout_seconds and cluster_volumes_on(snapshot, node_id)
    meets_deadline = seconds is None or drain_deadline(node) <= now + seconds + _DEADLINE_JITTER_SECONDS
    if is_drained and meets_deadline and not aborts_copy:
        return Plan()
    timeout = node.spec.drain_timeout_seconds if seconds is None else seconds
    spec = replace(node.spec, availability=Availability.DRAIN, drain_timeout_seconds=timeout)
    return Plan((Update(replace(node, spec=spec, availability_since=now)),), why="it is about to leave")


def tasks_left_on(snapshot: Snapshot, node_id: str) -> int:
    """Return how many tasks are running or starting on a node."""
    return sum(TaskState.ASSIGNED <= task.state <= TaskState.RUNNING for task in snapshot.tasks_of_node(node_id))


def _within_budget(
    snapshot: Snapshot,
    service: Service,
    slots: Mapping[SlotKey, Slot],
    waiting: list[tuple[Slot, str]],
    moving: set[SlotKey],
    now: float,
) -> tuple[list[tuple[Slot, str]], list[float]]:
    """Return the waiting slots that may move now, and the times at which a crash loop may end and free the budget."""
    if not waiting:
        return [], []
    tasks = (task for slot in slots.values() for task in slot.tasks)
    assessment = assess(service, tasks, desired=len(slots), lost_node_ids=LostNodes(snapshot), now=now)
    missing: dict[SlotKey, Task] = {slot.task.slot: slot.task for slot in assessment.slots if not slot.is_filled}
    free_budget = disruption_budget(service, len(slots)) - len(moving.union(missing))
    # Moving a slot that takes no requests disrupts nothing more. One that is recovering from a crash loop does.
    idle = {slot.task.slot for slot in assessment.slots if not (slot.is_filled or slot.is_serving)}
    started = [item for item in waiting if item[0].key in idle]
    started += [item for item in waiting if item[0].key not in idle][: max(0, free_budget)]
    return started, [stable_at(task) for task in missing.values() if task.state is TaskState.RUNNING]


def _is_moving(snapshot: Snapshot, slot: Slot, now: float) -> bool:
    return len(slot.live) > 1 and any(reason_to_move(snapshot, task, now=now) for task in slot.live)


def _surplus(slot: Slot) -> list[Task]:
    """Return a slot's surplus tasks: those started for a move that is no longer wanted."""
    if len(slot.live) < 2:
        return []
    newest = max(t.spec_version for t in slot.live)
    current = [t for t in slot.live if t.spec_version == newest]
    keep = next((t for t in current if t.state is TaskState.RUNNING), None)
    return [] if keep is None else [t for t in current if t.id != keep.id]


def _progressed_at(task: Task, move: Move) -> float:
    """Return when a replacement's state or download last advanced.

    Returns 0 if it was created after the move's timeout, so that failing replacements cannot prolong a move for ever.
    """
    if task.created_at >= move.since + MOVE_TIMEOUT_SECONDS:
        return 0.0
    is_pulling = task.state is TaskState.PREPARING and not task.status.err
    return max(task.updated_at, task.status.timestamp) if is_pulling else task.status.timestamp


def _is_overdue(snapshot: Snapshot, task: Task, progressed_at: float, now: float) -> bool:
    ends_at = _move_deadline(snapshot, task, progressed_at)
    return task.move is not None and ends_at is not None and ends_at <= now and task.state is TaskState.RUNNING


def _move_deadline(snapshot: Snapshot, task: Task, progressed_at: float) -> float | None:
    """Return the deadline of a task's move (on a drained node, the drain's); None if it is not being moved."""
    node = snapshot.node(task.node_id)
    if node is not None and is_drained(node):
        return drain_deadline(node)
    return None if task.move is None else max(task.move.since, progressed_at) + MOVE_TIMEOUT_SECONDS


def _may_start_at(service: Service, slot: Slot, now: float) -> float | None:
    """Return when a slot's next task may be created. After a failed replacement, the restart policy decides."""
    newest = slot.newest
    if not newest.state.is_failure:
        return now
    return restart_after_exit(newest, service.spec.task_template.restart_policy, now=now).start_after
