"""Decide the next step of a rolling reboot (pure).

One node at a time goes through the phases of `RebootPhase`. Each step is one commit of the operation together with the
node, so any leader can continue. checks.py says what to wait for, and requests.py starts, resumes and cancels.
"""

import math
from collections.abc import Callable
from itertools import chain
from operator import itemgetter
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.host_data import host_data_paths
from pyswarm.common.specs.storage.cluster_volumes import has_cluster_mount
from pyswarm.manager.core.health.current_tasks import current_tasks
from pyswarm.manager.core.operations.nodes import volume_operation_on
from pyswarm.manager.core.orchestrator.moves.drain import drain_deadline, starts_first, tasks_left_on
from pyswarm.manager.core.orchestrator.moves.drain_order import DrainOrder
from pyswarm.manager.core.orchestrator.moves.rebalance import SETTLED_SECONDS, rebalance
from pyswarm.manager.core.orchestrator.moves.volume_moves import eviction_deadline
from pyswarm.manager.core.tasks.node_reboots import holds, may_lift_drain
from pyswarm.manager.core.tasks.placement import is_drained, is_lost
from pyswarm.manager.features.reboots.checks import (
    ClusterHealth,
    cluster_obstacles,
    degraded_service_ids,
    has_stranded_task,
    last_replicas_refusal,
    member_obstacle,
    node_obstacles,
    refusal,
    service_obstacle,
    stability_obstacles,
    turn_order,
)
from pyswarm.manager.features.reboots.requests import NOT_REQUIRED, plan_window, restore_availability, with_result
from pyswarm.manager.store.changes import Change, Expect, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.reboots import (
    REBOOTS_ID,
    RebootOperation,
    RebootPhase,
    RebootResult,
    Reboots,
    RebootState,
    RebootStep,
)
from pyswarm.proto.model.states import Availability, NodeState, TaskState

WAIT_SECONDS: Final = 1800.0
"""The deadline of every wait but that for the node's return. A drain has it in addition to the node's drain timeout."""

NEW_LEADER_SECONDS: Final = 60.0
"""No deadline passes this soon after an election or a single manager's boot, because nodes have yet to reconnect."""

QUIET_SECONDS: Final = 15.0
"""If nothing has moved for this long, the tasks that are left on a drained node have nowhere to go."""

EVICTION_MARGIN_SECONDS: Final = 10.0
"""A drain whose replacements do not run is given up this long before its timeout would stop the old tasks."""

TASK_CHANGES_MAX: Final = 200
"""Keeps a commit small."""

CONTINUE_REMEDY: Final = "Then run `pyswarm node reboot --resume`, or end the operation with --cancel."
_RETURN_REMEDY: Final = (
    "Check the machine's console, then run `pyswarm node reboot --resume`. "
    "Do not skip or cancel before it is back if services have data in its host paths: they would start elsewhere."
)


class RebootDecision(NamedTuple):
    """With `hands_over`, the leader must transfer its leadership, because its own node is next."""

    plan: Plan
    hands_over: bool = False


def plan_reboots(
    snapshot: Snapshot, health: ClusterHealth, *, now: float, leader_since: float, new_id: Callable[[], str]
) -> RebootDecision:
    reboots = snapshot.find(Reboots, REBOOTS_ID)
    if reboots is None:
        return RebootDecision(Plan())
    operation = reboots.operation
    if operation is None or operation.state is not RebootState.RUNNING:
        return RebootDecision(plan_window(snapshot, reboots, health, now=now, new_id=new_id))
    if operation.step is None:
        return RebootDecision(_next_turn(snapshot, reboots, operation, health, now))
    node = snapshot.node(operation.step.node_id)
    if node is None or node.status.has_left:
        return RebootDecision(_commit(reboots, with_result(operation, "it left the cluster"), "a node was removed"))
    return _Turn(snapshot, reboots, node, health, now, leader_since, new_id).decide()


def _commit(reboots: Reboots, operation: RebootOperation, why: str, *changes: Change) -> Plan:
    if operation == reboots.operation and not changes:
        return Plan()
    return Plan((Update(replace(reboots, operation=operation)), *changes), why=why)


def _next_turn(
    snapshot: Snapshot, reboots: Reboots, operation: RebootOperation, health: ClusterHealth, now: float
) -> Plan:
    nodes = list(filter(None, map(snapshot.node, operation.pending_node_ids)))
    if nodes and not _is_window_over(operation, now):
        node = min(nodes, key=lambda node: turn_order(health, node))
        step = RebootStep(node.id, node_name(node), RebootPhase.CHECKING, now)
        pending_ids = tuple(other.id for other in nodes if other is not node)
        return _commit(reboots, replace(operation, step=step, pending_node_ids=pending_ids), f"{step.hostname} is next")
    results = (*operation.results, *(RebootResult(node.id, node_name(node), "the window ended") for node in nodes))
    services = filter(None, map(snapshot.service, operation.moved_service_ids))
    marks, _ = rebalance(snapshot, [each for each in services if _is_free_to_move(snapshot, each)], now=now)
    completed = replace(operation, state=RebootState.COMPLETED, ended_at=now, pending_node_ids=(), results=results)
    return _commit(reboots, completed, "the rolling reboot is complete", *marks.changes[:TASK_CHANGES_MAX])


def _shortened_backoffs(snapshot: Snapshot, step: RebootStep, *, now: float) -> tuple[Update, ...]:
    """End the backoff of tasks that crashed while those of the node, such as a database that they need, were away."""
    tasks = (task for task in snapshot.tasks_of_node(step.node_id) if task.created_at < step.since + SETTLED_SECONDS)
    # A task is also written when it begins to listen.
    back_at = max((task.updated_at for task in tasks if task.state is TaskState.RUNNING), default=0.0)
    updates = []
    for service in snapshot.services() if now < back_at + 2 * SETTLED_SECONDS else ():
        for task in snapshot.tasks_of_service(service.id):
            start_after = max(now, task.created_at + service.spec.task_template.restart_policy.delay_seconds)
            is_backing_off = task.desired_state is TaskState.READY and task.start_after > start_after
            if is_backing_off and task.created_at < back_at + SETTLED_SECONDS:
                updates.append(Update(replace(task, start_after=start_after)))
    return tuple(updates)


def _is_free_to_move(snapshot: Snapshot, service: Service) -> bool:
    """A rebalance would leave host paths behind, may copy cluster volumes in full, and interrupts a stop-first task."""
    template = service.spec.task_template
    is_interrupted = service.spec.replicas_max == 1 and not starts_first(snapshot, service)
    return not (has_cluster_mount(template) or host_data_paths(template) or is_interrupted)


def _is_window_over(operation: RebootOperation, now: float) -> bool:
    return 0 < operation.window_ends_at <= now


class _Turn:
    """One decision about the node whose turn it is."""

    def __init__(
        self,
        snapshot: Snapshot,
        reboots: Reboots,
        node: Node,
        health: ClusterHealth,
        now: float,
        leader_since: float,
        new_id: Callable[[], str],
    ) -> None:
        assert reboots.operation is not None
        assert reboots.operation.step is not None
        self._snapshot, self._reboots, self._node, self._health = snapshot, reboots, node, health
        self._operation, self._step = reboots.operation, reboots.operation.step
        self._now, self._leader_since, self._new_id = now, leader_since, new_id
        self._order = DrainOrder(snapshot, node, now=now)
        self._must_hand_over = False

    def decide(self) -> RebootDecision:
        if self._step.phase is RebootPhase.CHECKING and not self._has_rebooted() and not is_lost(self._node):
            # The list is fixed once the node is touched, so that the turn waits for whatever it breaks itself.
            degraded_ids = degraded_service_ids(self._snapshot, now=self._now)
            self._operation = replace(self._operation, degraded_service_ids=degraded_ids)
        if self._step.phase is RebootPhase.REBOOTING:
            plan = self._await_boot()
        elif self._step.phase is RebootPhase.RECOVERING:
            plan = self._recover()
        elif self._step.phase is RebootPhase.CHECKING and self._has_rebooted():
            plan = self._enter(RebootPhase.RECOVERING)  # it came back while the operation was stopped
        elif self._step.phase is RebootPhase.CHECKING and self._step.instance_id and is_lost(self._node):
            reason = "it has not come back"
            plan = self._stop(reason, _RETURN_REMEDY) if self._is_overdue(WAIT_SECONDS) else self._report(reason)
        elif reason := self._skip_reason():
            released = restore_availability(self._snapshot, self._step, now=self._now)
            plan = _commit(
                self._reboots, with_result(self._operation, reason), f"a node is skipped: {reason}", *released
            )
        elif self._step.phase is RebootPhase.DRAINING:
            plan = self._drain()
        else:
            plan = self._prepare()
        return RebootDecision(plan, self._must_hand_over)

    def _skip_reason(self) -> str:
        node, step = self._node, self._step
        if step.phase is not RebootPhase.CHECKING:
            is_unchanged = holds(step, node) if step.availability_since else is_drained(node)
            if not is_unchanged:
                return f"its availability was changed to {node.spec.availability.name.lower()}"
        if step.phase is not RebootPhase.DRAINING and _is_window_over(self._operation, self._now):
            return "the window ended"
        if self._operation.if_required and not node.description.reboot_reason:
            return NOT_REQUIRED
        obstacle = refusal(self._snapshot, node, self._health, now=self._now) or last_replicas_refusal(
            self._snapshot, node, self._operation.degraded_service_ids, now=self._now
        )
        return "" if obstacle is None else f"{obstacle.message}. {obstacle.remedy}"

    # -- the phases

    def _prepare(self) -> Plan:
        node, is_paused = self._node, self._step.phase is RebootPhase.PAUSED
        obstacles = cluster_obstacles(self._snapshot, self._operation, self._health, now=self._now)
        obstacle = self._own_obstacle() or next(obstacles, None) or member_obstacle(self._snapshot, node, now=self._now)
        if obstacle := obstacle or self._leadership_obstacle():
            if is_paused and node.spec.availability is not self._step.earlier_availability:
                return self._release()
            return self._wait(obstacle)
        # A global job's task that has yet to be assigned never will be, on a paused node.
        tasks = [t for t in self._snapshot.tasks_of_node(node.id) if t.is_live and t.state >= TaskState.ASSIGNED]
        services = self._services_of(tasks)
        job = next((service for service in services if service.spec.mode.is_job), None)
        if job is not None and not is_drained(node):
            if is_paused and node.spec.availability is Availability.PAUSE:
                return self._wait(service_obstacle(job, "is a job that still runs on the node"))
            return self._enter_with(RebootPhase.PAUSED, Availability.PAUSE)
        moved_ids = {*self._operation.moved_service_ids, *(s.id for s in services if s.spec.mode.replicated)}
        self._operation = replace(self._operation, moved_service_ids=tuple(sorted(moved_ids)))
        if is_drained(node):
            return self._enter(RebootPhase.DRAINING, earlier_availability=Availability.DRAIN)
        return self._enter_with(RebootPhase.DRAINING, Availability.DRAIN)

    def _drain(self) -> Plan:
        """Wait for the tasks that can move. Then stop the others, and reboot as soon as they have stopped."""
        snapshot, node, now = self._snapshot, self._node, self._now
        obstacle = self._own_obstacle() or next(node_obstacles(snapshot, self._operation, self._health), None)
        is_held, deadline = holds(self._step, node), self._eviction_deadline()
        excused_ids = frozenset(self._operation.degraded_service_ids)
        may_release = may_lift_drain(snapshot, node) and (obstacle or now < deadline)
        if may_release and has_stranded_task(snapshot, node, excused_ids, now=now):
            return self._release()
        start_times = self._order.start_times(self._operation.moved_service_ids)
        starts = [(at, service) for service, at in start_times if service.id not in excused_ids]
        started_at, slowest = max(starts, key=itemgetter(0), default=(0.0, None))
        if obstacle is None and slowest is not None and now < min(started_at, deadline):
            obstacle = service_obstacle(slowest, "is starting on another node")
        obstacle = obstacle or member_obstacle(snapshot, node, now=now) or self._leadership_obstacle()
        if is_held and now < deadline and any(task.is_live for _, task in self._order.tasks()):
            if obstacle is None and (not self._order.has_movable_tasks() or self._is_quiet()):
                return self._end_drain()
            margin_seconds = min(EVICTION_MARGIN_SECONDS, node.spec.drain_timeout_seconds / 10)
            # A replacement that runs, and is only being watched, is no reason to give up.
            if obstacle is not None and now >= deadline - margin_seconds and not now < started_at < math.inf:
                if slowest is not None and now < started_at:
                    obstacle = service_obstacle(slowest, "did not move within the node's drain timeout")
                return self._stop(obstacle.message, f"{obstacle.remedy} {CONTINUE_REMEDY}")
        if obstacle is None and tasks_left_on(snapshot, node.id):
            obstacle = Problem("tasks are still leaving the node", f"`pyswarm node ps {node.id}` lists them.")
        if obstacle is not None:
            return self._wait(obstacle, WAIT_SECONDS + node.spec.drain_timeout_seconds)
        unchanged = Expect("node", node.id, node.version)
        instance_id = node.description.instance_id
        return self._enter(RebootPhase.REBOOTING, unchanged, request_id=self._new_id(), instance_id=instance_id)

    def _await_boot(self) -> Plan:
        description = self._node.description
        if self._has_rebooted() and self._node.status.state is NodeState.READY:
            restored = restore_availability(self._snapshot, self._step, now=self._now)
            return self._enter(RebootPhase.RECOVERING, *restored, availability_since=0.0)
        if description.failed_reboot_id == self._step.request_id:
            remedy = f"Correct the reboot command in the node's config.toml, and restart pyswarmd. {CONTINUE_REMEDY}"
            return self._stop(f"its reboot command failed: {description.reboot_error}", remedy)
        if not self._is_overdue(self._operation.timeout_seconds):
            return self._report("waiting for its new boot")
        state = "has not rebooted" if self._node.status.state is NodeState.READY else "has not come back"
        return self._stop(f"it {state} after {self._operation.timeout_seconds:g} s", _RETURN_REMEDY)

    def _recover(self) -> Plan:
        if restarts := _shortened_backoffs(self._snapshot, self._step, now=self._now):
            return Plan(restarts[:TASK_CHANGES_MAX], why=f"the tasks of node {self._step.hostname} are back")
        # Services may still fail, and the other nodes need time to learn the node's new tasks.
        if 0 <= self._now - self._step.since < SETTLED_SECONDS:
            return Plan()
        # After the last turn there is no node to protect, so only tasks that have exited delay the end.
        created_before = self._step.since + SETTLED_SECONDS if self._operation.pending_node_ids else 0.0
        obstacles = chain(
            cluster_obstacles(self._snapshot, self._operation, self._health, now=self._now),
            stability_obstacles(self._snapshot, self._operation, created_before=created_before, now=self._now),
        )
        if obstacle := next(obstacles, None):
            return self._wait(obstacle)
        return _commit(self._reboots, with_result(self._operation, ""), f"node {self._step.hostname} was rebooted")

    # -- observations

    def _has_rebooted(self) -> bool:
        instance_id = self._node.description.instance_id
        return bool(self._step.instance_id and instance_id) and instance_id != self._step.instance_id

    def _own_obstacle(self) -> Problem | None:
        if self._node.status.state is not NodeState.READY:
            return Problem("it is not ready", f"`pyswarm why {self._node.id}` explains it.")
        if operation := volume_operation_on(self._snapshot, self._node.id):
            return Problem(operation, "Wait for it to end.")
        return None

    def _leadership_obstacle(self) -> Problem | None:
        self._must_hand_over = self._node.id == self._health.leader_id and len(self._health.voter_ids) > 1
        if not self._must_hand_over:
            return None
        return Problem("it has yet to hand over its leadership", "`pyswarm raft status` shows the managers.")

    def _services_of(self, tasks: list[Task]) -> list[Service]:
        return list(filter(None, map(self._snapshot.service, sorted({task.service_id for task in tasks}))))

    def _eviction_deadline(self) -> float:
        """Return when the first of the node's tasks is stopped regardless. Only some wait for the moves of volumes."""
        live = ((service, task) for service, task in self._order.tasks() if task.is_live)
        if all(has_cluster_mount(s.spec.task_template) or self._order.leaves_last(s, task) for s, task in live):
            return eviction_deadline(self._snapshot, self._node)
        return drain_deadline(self._node)

    def _is_quiet(self) -> bool:
        service_ids = {*self._operation.moved_service_ids} - {*self._operation.degraded_service_ids}
        services = filter(None, map(self._snapshot.service, service_ids))
        tasks = (task for service in services for task in current_tasks(self._snapshot, service))
        changed_at = max(self._node.availability_since, self._leader_since, *(task.updated_at for task in tasks))
        return self._now - changed_at >= QUIET_SECONDS

    def _is_overdue(self, seconds: float) -> bool:
        return self._now >= max(self._step.since + seconds, self._leader_since + NEW_LEADER_SECONDS)

    # -- changes

    def _enter(self, phase: RebootPhase, *changes: Change, **fields: Any) -> Plan:
        step = replace(self._step, phase=phase, **{"since": self._now, **fields})
        why = f"node {step.hostname} is {phase.name.lower()}"
        return _commit(self._reboots, replace(self._operation, step=step, message=""), why, *changes)

    def _enter_with(self, phase: RebootPhase, availability: Availability) -> Plan:
        node, now = self._node, self._now
        earlier = self._step.earlier_availability if holds(self._step, node) else node.spec.availability
        changed = replace(node, spec=replace(node.spec, availability=availability), availability_since=now)
        # A turn may alternate between pausing and draining, so both have one deadline.
        since = now if self._step.phase is RebootPhase.CHECKING else self._step.since
        return self._enter(phase, Update(changed), since=since, earlier_availability=earlier, availability_since=now)

    def _release(self) -> Plan:
        """Let the node take tasks again, because the pause or the drain may prevent what the turn waits for."""
        return self._enter_with(RebootPhase.PAUSED, self._step.earlier_availability)

    def _end_drain(self) -> Plan:
        """Let the drain timeout pass now. The remaining tasks then stop as usual, and wait for the node."""
        node = self._node
        while eviction_deadline(self._snapshot, node) >= self._now:  # finished moves of volumes have extended it
            node = replace(node, availability_since=node.availability_since - node.spec.drain_timeout_seconds - 1)
        operation = replace(self._operation, step=replace(self._step, availability_since=node.availability_since))
        why = f"the tasks left on node {self._step.hostname} cannot run elsewhere"
        return _commit(self._reboots, operation, why, Update(node))

    def _wait(self, obstacle: Problem, seconds: float = WAIT_SECONDS) -> Plan:
        if not self._is_overdue(seconds):
            return self._report(obstacle.message)
        self._must_hand_over = False
        reason = f"after {seconds / 60:.0f} minutes, {obstacle.message}"
        return self._stop(reason, f"{obstacle.remedy} {CONTINUE_REMEDY}")

    def _report(self, message: str) -> Plan:
        return _commit(self._reboots, replace(self._operation, message=message), f"{self._step.hostname}: {message}")

    def _stop(self, reason: str, remedy: str) -> Plan:
        """Give the node back and withdraw the request, so that it cannot reboot hours later."""
        phase = RebootPhase.RECOVERING if self._step.phase is RebootPhase.RECOVERING else RebootPhase.CHECKING
        step = replace(self._step, phase=phase, since=self._now, availability_since=0.0, request_id="")
        stopped = replace(self._operation, state=RebootState.STOPPED, step=step, message=reason, remedy=remedy)
        restored = restore_availability(self._snapshot, self._step, now=self._now)
        return _commit(self._reboots, stopped, f"the rolling reboot stopped at {step.hostname}: {reason}", *restored)
