"""Node drain and task moves: decide which tasks of a replicated service to move now, and which moves are over (pure).

A task is moved if it runs on a drained node or is marked to be moved (rebalance.py, overcommit.py). Its slot gets a new
task first and keeps the old one until the new one runs; a stop-first service keeps it until the images are there. The
service's move configuration limits how many slots are disrupted at once, whatever the cause. A drained node is vacated
in any case once its timeout is over (reconcile.py); a marked task that could not be moved in time stays where it is.
"""

from collections.abc import Container, Mapping

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.storage.mount_claims import has_exclusive_mount, has_writable_mount
from pyswarm.common.rules.tasks.health import assess
from pyswarm.common.rules.tasks.slot_health import stable_at
from pyswarm.common.rules.tasks.slot_history import SlotKey
from pyswarm.manager.core.health.assessor import LostNodes
from pyswarm.manager.core.orchestrator.restart import restart_after_exit
from pyswarm.manager.core.orchestrator.slots import Slot
from pyswarm.manager.core.tasks.overlap import must_run_alone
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
    node_ids = {task.node_id for slot in slots.values() for task in slot.live}
    drained_ids = {node.id for node in map(snapshot.node, node_ids) if node is not None and is_drained(node)}

    planner = _MovePlanner(snapshot, service, slots, staying_ids, now)
    for slot in slots.values():
        live = slot.live
        # Fast path: nearly every slot has one task, which stays where it is.
        is_at_rest = len(live) == 1 and live[0].move is None and live[0].node_id not in drained_ids
        if live and not is_at_rest:
            planner.review(slot)
    return planner.step()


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


def starts_first(snapshot: Snapshot, service: Service) -> bool:
    """Whether a slot's new task runs before the old one stops.

    Tasks that write a volume or a host path overlap only if the move order is explicitly start-first, and never if the
    mount is exclusive. Tasks of a stable slot never overlap, nor do those that share an identity.
    """
    if service.spec.stable_slots or service.keeps.identity:
        return False
    order, template = service.spec.move_config.order, service.spec.task_template
    if order is not UpdateOrder.UNSET:
        return order is UpdateOrder.START_FIRST and not has_exclusive_mount(template)
    if has_writable_mount(template) or must_run_alone(snapshot, service):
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

    # Only a timeout of 0 stops tasks whose cluster volumes are still being copied.
    aborts_copy = seconds == 0 and node.spec.drain_timeout_seconds and cluster_volumes_on(snapshot, node_id)
    meets_deadline = seconds is None or drain_deadline(node) <= now + seconds + _DEADLINE_JITTER_SECONDS
    if is_drained(node) and meets_deadline and not aborts_copy:
        return Plan()

    timeout = node.spec.drain_timeout_seconds if seconds is None else seconds
    spec = replace(node.spec, availability=Availability.DRAIN, drain_timeout_seconds=timeout)
    return Plan((Update(replace(node, spec=spec, availability_since=now)),), why="it is about to leave")


def tasks_left_on(snapshot: Snapshot, node_id: str) -> int:
    """Return how many tasks are running or starting on a node."""
    return sum(TaskState.ASSIGNED <= task.state <= TaskState.RUNNING for task in snapshot.tasks_of_node(node_id))


class _MovePlanner:
    """Collects the next action of each slot. Those that disrupt a slot are queued, and `step` applies the budget."""

    def __init__(
        self,
        snapshot: Snapshot,
        service: Service,
        slots: Mapping[SlotKey, Slot],
        staying_ids: Container[str],
        now: float,
    ) -> None:
        self._snapshot = snapshot
        self._service = service
        self._slots = slots
        self._staying_ids = staying_ids
        self._now = now

        self._stop: list[tuple[Task, str]] = []
        self._unmark: list[Task] = []
        self._recheck_times: list[float] = []
        self._ready_to_start: list[tuple[Slot, str]] = []
        """The slots whose move can begin, each with the reason for it."""
        self._prefetched: list[tuple[Slot, str]] = []
        """The slots whose replacement has its images, and waits for the old task to stop."""

    def review(self, slot: Slot) -> None:
        """Sort a slot's live tasks into those that leave and their replacements, and decide what follows."""
        leaving: list[tuple[Task, str]] = []
        replacements: list[Task] = []
        for task in slot.live:
            if reason := reason_to_move(self._snapshot, task, now=self._now):
                leaving.append((task, reason))
            else:
                replacements.append(task)

        if not leaving:
            self._stop += [(task, "its slot has another running task") for task in _surplus(slot)]
        elif any(task.state is TaskState.RUNNING for task in replacements):
            self._stop += leaving  # the move has succeeded
        else:
            self._continue_move(slot, leaving, replacements)

    def step(self) -> MoveStep:
        """Return the collected actions, with as many of the queued ones as the disruption budget allows."""
        # Slots may have gone down during a prefetch, so the stop that follows it needs the budget again.
        # Only unfilled slots count here: a prefetching slot is itself moving, and must not wait for its own move.
        for slot, reason in self._within_budget(self._prefetched, moving=set()):
            self._stop += [(task, reason) for task in slot.live if not task.is_prefetching]

        started: list[tuple[Slot, str]] = []
        if self._ready_to_start:
            moving = {key for key, slot in self._slots.items() if _is_moving(self._snapshot, slot, self._now)}
            started = self._within_budget(self._ready_to_start, moving=moving)

        return MoveStep(
            stop=tuple(self._stop),
            replace=tuple(started),
            unmark=tuple(self._unmark),
            recheck_times=tuple(self._recheck_times),
        )

    def _continue_move(self, slot: Slot, leaving: list[tuple[Task, str]], replacements: list[Task]) -> None:
        """Cancel or advance a move in which no replacement runs yet."""
        move = slot.live[0].move
        progressed_at = _progressed_at(replacements[-1], move) if replacements and move is not None else 0.0

        overdue = [task for task in slot.live if _is_overdue(self._snapshot, task, progressed_at, self._now)]
        if overdue:
            self._unmark += overdue
            why = "the move timed out, so the task that it was to replace stays"
            self._stop += [(task, why) for task in replacements]
            return

        deadlines = (_move_deadline(self._snapshot, task, progressed_at) for task in slot.live)
        self._recheck_times += [deadline for deadline in deadlines if deadline is not None]

        _, reason = leaving[0]
        if any(prefetch_state(task) is PrefetchState.PULLED for task in replacements):
            self._prefetched.append((slot, reason))
        elif replacements:
            return  # they are still starting or pulling
        elif len(leaving) > 1:
            # The old task and its replacement must both move. Keep only the newer one until the next task runs.
            self._stop += leaving[:-1]
        else:
            self._queue_start(slot, reason)

    def _queue_start(self, slot: Slot, reason: str) -> None:
        """Queue a slot whose only live task must move, if it may get a replacement now."""
        # While a task stopped by an earlier move may still run, a new one would be a third container. Its end triggers
        # another pass.
        if has_stopping_task(self._snapshot, slot.tasks):
            return

        start_after = _may_start_at(self._service, slot, self._now)
        if start_after is None:
            return  # the restart policy allows no further attempt

        self._recheck_times.append(start_after)
        if start_after <= self._now and slot.live[0].id not in self._staying_ids:
            self._ready_to_start.append((slot, reason))

    def _within_budget(self, queue: list[tuple[Slot, str]], *, moving: set[SlotKey]) -> list[tuple[Slot, str]]:
        """Return the queued slots that may be disrupted now. Unfilled slots and those in `moving` use up the budget."""
        if not queue:
            return []

        slot_count = len(self._slots)
        tasks = (task for slot in self._slots.values() for task in slot.tasks)
        lost_nodes = LostNodes(self._snapshot)
        assessment = assess(self._service, tasks, desired=slot_count, lost_node_ids=lost_nodes, now=self._now)
        unfilled: dict[SlotKey, Task] = {slot.task.slot: slot.task for slot in assessment.slots if not slot.is_filled}
        free_budget = max(0, disruption_budget(self._service, slot_count) - len(moving.union(unfilled)))
        # The end of a crash loop frees the budget without any write.
        self._recheck_times += [stable_at(task) for task in unfilled.values() if task.state is TaskState.RUNNING]

        # Moving a slot that takes no requests disrupts nothing more. One that is recovering from a crash loop does.
        idle_keys = {slot.task.slot for slot in assessment.slots if not (slot.is_filled or slot.is_serving)}
        idle = [(slot, reason) for slot, reason in queue if slot.key in idle_keys]
        serving = [(slot, reason) for slot, reason in queue if slot.key not in idle_keys]
        return idle + serving[:free_budget]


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
    return restart_after_exit(service, newest, now=now).start_after
