"""Reconcile a service: decide which tasks to create, remove, restart or replace next.

Pure: reads one Snapshot and returns a Plan, which the leader's loop commits. One pass over the service's slots handles,
in this order: tasks whose volumes are being moved or restored, tasks that must leave their node, dead tasks, the number
of slots, outdated tasks (updates/), and replacements that may start now. The scheduler places tasks, and reaper.py
deletes them.

A replacement that must wait is created with desired state READY, so that its image is pulled early. It may run once its
delay is over and its predecessor in the slot has stopped. Stop-first updates and restarts work the same way here.
An update or move that stops the old task first does so only after a prefetch (updates/prefetch.py).
A member of a clustered program also waits for its turn (members.py).
"""

import math
from collections.abc import Container, Mapping, Sequence
from functools import cached_property

from msgspec.structs import replace

from pyswarm.common.rules.storage.host_folders import has_created_folder
from pyswarm.common.rules.storage.mount_claims import has_writable_mount
from pyswarm.common.rules.tasks.slot_health import PAUSED_UPDATES
from pyswarm.common.rules.tasks.slot_history import SlotKey, slot_key, without_history
from pyswarm.common.rules.tasks.task_ends import (
    is_node_fault,
    was_evicted,
    was_interrupted,
    was_stopped_by_restore,
    was_stopped_with_service,
)
from pyswarm.common.rules.tasks.task_waits import blocked_reason
from pyswarm.common.specs.storage.cluster_volumes import has_cluster_mount
from pyswarm.common.values.human import plural
from pyswarm.manager.core.allocator.virtual_ips import with_retained_virtual_ips
from pyswarm.manager.core.hooks import Hooks
from pyswarm.manager.core.orchestrator.bookings import hand_over_room, keeps_room_for_reboot
from pyswarm.manager.core.orchestrator.cron import reconcile_scheduled
from pyswarm.manager.core.orchestrator.identities import adopt_identities, apply_identities
from pyswarm.manager.core.orchestrator.jobs import reconcile_job
from pyswarm.manager.core.orchestrator.members import MemberGate
from pyswarm.manager.core.orchestrator.moves.drain import decide_moves, drain_deadline, reason_to_move, starts_first
from pyswarm.manager.core.orchestrator.moves.drain_order import tasks_that_leave_last
from pyswarm.manager.core.orchestrator.moves.node_conditions import ConditionPolicy
from pyswarm.manager.core.orchestrator.moves.rebalance import can_be_rebalanced, rebalance, should_rebalance
from pyswarm.manager.core.orchestrator.moves.volume_moves import (
    eviction_deadline,
    may_wait_for_move,
    why_update_awaits_move,
)
from pyswarm.manager.core.orchestrator.named_volumes import add_reported_volumes, ask_for_names
from pyswarm.manager.core.orchestrator.restart import (
    RestartDecision,
    first_start_time,
    restart_after_exit,
    restart_after_node_loss,
    retry_after_node_fault,
)
from pyswarm.manager.core.orchestrator.scaling import decide_scaling, slot_being_removed
from pyswarm.manager.core.orchestrator.slots import Slot, SlotTable
from pyswarm.manager.core.orchestrator.start_order import apply_start_order
from pyswarm.manager.core.orchestrator.stopping import reconcile_stopped
from pyswarm.manager.core.orchestrator.successors import as_successor
from pyswarm.manager.core.orchestrator.timestamps import past_timestamp
from pyswarm.manager.core.orchestrator.updates.capacity import ReplacementCapacity
from pyswarm.manager.core.orchestrator.updates.connection_draining import (
    may_drain_connections,
    stop_first_fallback_at,
    tasks_that_keep_draining,
)
from pyswarm.manager.core.orchestrator.updates.outdated import superseded, updates_start_first
from pyswarm.manager.core.orchestrator.updates.pending_revision import (
    differs_only_in_placement,
    with_current_version,
    with_version_after_seed_change,
)
from pyswarm.manager.core.orchestrator.updates.port_waits import PortWaits
from pyswarm.manager.core.orchestrator.updates.prefetch import PrefetchPolicy, predecessor_in
from pyswarm.manager.core.orchestrator.updates.restarts import is_recreated_to_free_disk
from pyswarm.manager.core.orchestrator.updates.retry import (
    keep_old_task_until,
    next_attempt_at,
    restarts_beside_old_task,
    retries_failed_tasks,
)
from pyswarm.manager.core.orchestrator.updates.rolling_update import (
    UpdateStep,
    decide_update,
    in_progress,
    with_reason,
    without_spent_fallback,
)
from pyswarm.manager.core.orchestrator.updates.working_version import VersionPolicy
from pyswarm.manager.core.orchestrator.volume_records import record_data_locations
from pyswarm.manager.core.scheduler.mounts.holds import VolumeHold, has_operations, stopping_hold
from pyswarm.manager.core.tasks.node_reboots import may_lift_drain
from pyswarm.manager.core.tasks.node_support import NodeSupport
from pyswarm.manager.core.tasks.placement import (
    accepts_new_tasks,
    blocks_replacement,
    has_stopping_task,
    is_drained,
    is_eligible,
    is_lost,
    reason_to_leave,
)
from pyswarm.manager.core.tasks.prefetch import fits_nowhere, with_prefetch
from pyswarm.manager.core.tasks.replica_count import change_text, desired_replicas
from pyswarm.manager.core.tasks.revisions import spec_of_revision
from pyswarm.manager.core.tasks.rooms import room_of
from pyswarm.manager.core.tasks.sole_writers import unconfirmed_writers
from pyswarm.manager.core.tasks.task_data import templates_in_use
from pyswarm.manager.core.tasks.transitions import with_desired_state
from pyswarm.manager.core.volumes.cluster_users import is_fenced
from pyswarm.manager.core.volumes.locations import is_pinned_to_data
from pyswarm.manager.store.changes import Change, Create, Delete, NewId, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Prefetch, Scale, Service, Task, TaskStatus
from pyswarm.proto.model.reasons import ReasonCode, StateReason, Why, known_reason, structured
from pyswarm.proto.model.routes import CONNECTION_DRAIN_SECONDS
from pyswarm.proto.model.states import TaskState

STOP_WAIT_SECONDS = 60.0
"""How long a replacement waits for its predecessor on a live node to stop (SwarmKit restart.go)."""


def reconcile(snapshot: Snapshot, service: Service, *, now: float, new_id: NewId, hooks: Sequence[Hooks] = ()) -> Plan:
    """Return the next changes of one service. Repeated calls on the result converge after a few rounds.

    Only an automatic rollback calls `hooks`, so a caller that does not write the plan may leave them out.
    """
    if (naming := add_reported_volumes(snapshot, service)).changes:
        return naming
    if (adoption := adopt_identities(snapshot, service)).changes:
        return adoption
    if service.is_stopped:
        plan = reconcile_stopped(snapshot, service)
    else:
        plan = apply_start_order(snapshot, service, _plan_tasks(snapshot, service, now, new_id, hooks), now=now)
        plan = apply_identities(snapshot, service, plan)
    if not plan.changes:  # otherwise it could name the volumes of slots that are about to be removed
        plan += ask_for_names(snapshot, service)
    location_changes = record_data_locations(snapshot, service.id)
    return replace(plan, changes=(*plan.changes, *location_changes)) if location_changes else plan


def _plan_tasks(snapshot: Snapshot, service: Service, now: float, new_id: NewId, hooks: Sequence[Hooks]) -> Plan:
    if service.spec.schedule is not None:
        return reconcile_scheduled(snapshot, service, now=now, new_id=new_id)
    if service.spec.mode.is_job:
        return reconcile_job(snapshot, service, now=now, new_id=new_id)
    decision = _Pass(snapshot, service, now, new_id, hooks)
    plan = decision.plan()
    decision.table.free()
    return plan


class _Pass:
    """One reconciliation pass. It tracks the tasks as they will be after the changes decided so far."""

    def __init__(self, snapshot: Snapshot, service: Service, now: float, new_id: NewId, hooks: Sequence[Hooks]) -> None:
        self.snapshot = snapshot
        self.service = service
        self.now = now
        self.new_id = new_id
        self.hooks = hooks
        self.policy = service.spec.task_template.restart_policy
        self.is_pinned = is_pinned_to_data(snapshot, service)
        self.has_cluster_volumes = any(map(has_cluster_mount, templates_in_use(snapshot, service)))

        # The tasks by id: as stored, as changed so far, and the new ones. `table` has the last two by slot.
        self.stored = {task.id: task for task in without_history(service, snapshot.tasks_by_id(service.id).values())}
        self.tasks = dict(self.stored)
        self.created: dict[str, Task] = {}
        self.table = SlotTable(service, self.stored.values())

        # The rules that the steps consult.
        self.conditions = ConditionPolicy(snapshot, service, now=now)
        self.leaving_last = tasks_that_leave_last(snapshot, service, self.table.slots.values(), now=now)
        self.versions = VersionPolicy(snapshot, service, self.table.slots)
        self.capacity = ReplacementCapacity(snapshot, service, self.conditions)
        self.prefetches = PrefetchPolicy(snapshot, service, self.versions, self.capacity, now=now)
        self.members = MemberGate(snapshot, service, now=now)

        # The other results of the steps.
        self.service_after = service
        self.removed_slots: dict[str, int] = {}
        self.has_adopted_version = False
        self.extra: list[Change] = []
        self.recheck_times = list(self.leaving_last.values())
        self.reasons: list[str] = []

        # Caches. Whether a task must leave depends only on its node and its spec version.
        self.eviction_deadlines: dict[str, float] = {}
        self.eviction_reasons: dict[tuple[str, int], Why] = {}

    def plan(self) -> Plan:
        self._adopt_current_version()
        self._end_connection_draining()

        # Tasks that must stop or have ended, and their replacements.
        if self.has_cluster_volumes or has_operations(self.snapshot):
            self._stop_for_volume_operations()
        self._evict_from_ineligible_nodes()
        self._withdraw_from_impaired_nodes()
        self._restart_dead_tasks()
        if self.service.update_status.state in PAUSED_UPDATES:
            self._restore_working_version()
        self._review_prefetches()

        # The set of slots, and the planned replacement of running tasks.
        if self.service.spec.mode.global_mode is not None:
            self._one_slot_per_node()
        else:
            self._scale_to_replicas()
            self._move()
        self._update()
        self._review_prefetches()

        # What the new tasks wait for, and what they take over.
        self._start_ready_tasks()
        self._await_ports()
        self._hand_over_rooms()

        changes = self._changes() or self._rebalance()
        recheck_times = (*self.recheck_times, *self.prefetches.recheck_times, *self.members.recheck_times)
        recheck_at = min((at for at in recheck_times if at > self.now), default=None)
        return Plan(changes, recheck_at, "; ".join(dict.fromkeys(self.reasons)))

    def _changes(self) -> tuple[Change, ...]:
        """Return what the pass has decided: the service's own change first, and the new tasks last."""
        changes: list[Change] = []
        if self.service_after != self.service:
            changes.append(Update(with_retained_virtual_ips(self.snapshot, self.service_after, stored=self.service)))
        changes += self.extra

        # Comparing identities first spares the comparison of thousands of untouched tasks.
        touched = sorted((id, task) for id, task in self.tasks.items() if task is not self.stored[id])
        changes += [Update(task) for id, task in touched if task != self.stored[id]]

        created = sorted(self.created.values(), key=lambda task: (task.slot, task.node_id, task.id))
        changes += [Create(task) for task in created]
        return tuple(changes)

    def _slots(self) -> Mapping[SlotKey, Slot]:
        return self.table.slots

    def _adopt_current_version(self) -> None:
        for task in self.stored.values():
            if task.spec_version == self.service.spec_version:
                continue
            if task.state is TaskState.COMPLETE:
                self._put(with_version_after_seed_change(self.snapshot, self.service, task))
                continue
            updated = with_current_version(self.snapshot, self.service, task)
            if updated is not task and not self.versions.is_held_back(slot_key(self.service, task), task):
                self._put(updated)
                self.has_adopted_version = True

    def _end_connection_draining(self) -> None:
        draining = [t for t in self.stored.values() if t.drain_connections_until and t.is_draining_connections]
        if not draining:
            return
        still_draining = tasks_that_keep_draining(self.snapshot, self.service, self._slots().values(), now=self.now)
        for task in draining:
            if task.id in still_draining:
                self.recheck_times.append(task.drain_connections_until)
            else:
                self._put(replace(task, drain_connections_until=0))
                self.reasons.append("a replaced task can no longer wait for its connections")

    # -- tasks that must stop or leave their node

    def _stop_for_volume_operations(self) -> None:
        for slot in self._slots().values():
            holds: list[tuple[Task, VolumeHold]] = []
            for task in slot.live:
                if hold := stopping_hold(self.snapshot, task):
                    holds.append((task, hold))
            if not holds or all(self._awaits_members_in_volume_move(task, hold) for task, hold in holds):
                continue

            for task, hold in holds:
                self._set_desired_state(task, TaskState.SHUTDOWN, hold.stop_reason)

            # The task did not end by itself, so the restart policy does not apply; a delay that has begun continues.
            is_emptied = len(holds) == len(slot.live)
            if is_emptied and self._is_slot_eligible(slot):
                task, hold = holds[-1]
                self._replace(slot, RestartDecision(max(self.now, task.start_after), str(hold.stop_reason)), task)

    def _awaits_members_in_volume_move(self, task: Task, hold: VolumeHold) -> bool:
        """A move pauses the timeout of a drain, so this wait has to end at the drain's original deadline."""
        if not hold.is_move or self.members.admits_move(task.slot, volume_activity=hold.activity):
            return False
        node = self.snapshot.node(task.node_id)
        if node is None or not is_drained(node):
            return True
        self.recheck_times.append(drain_deadline(node))
        return self.now < drain_deadline(node)

    def _evict_from_ineligible_nodes(self) -> None:
        for slot in self._slots().values():
            reasons: dict[str, Why] = {}
            for task in slot.live:
                why = self._reason_to_leave(task)
                # Skip tasks that are being moved: their replacement starts first.
                if why and not self._is_moving(task):
                    reasons[task.id] = why
            if reasons and not self._awaits_members_in_drain(slot):
                self._evict(slot, reasons)

    def _evict(self, slot: Slot, reasons: Mapping[str, Why]) -> None:
        """Shut down the tasks whose ids are in `reasons`, and replace them unless another task takes over."""
        # In the middle of an update a slot has two tasks, and both may be lost at once.
        evicted = [task for task in slot.live if task.id in reasons]
        others = [task for task in slot.live if task.id not in reasons]
        for task in evicted:
            self._set_desired_state(task, TaskState.SHUTDOWN, reasons[task.id])

        if self.service.spec.mode.global_mode is not None:
            return  # the slot cannot go to another node

        last = evicted[-1]
        is_update_stuck = all(map(fits_nowhere, others)) and self.versions.is_held_back(slot.key, last)
        if not others or is_update_stuck:
            why = str(reasons[last.id])
            self._replace(slot, restart_after_node_loss(self.policy, now=self.now, why=why), last)

    def _awaits_members_in_drain(self, slot: Slot) -> bool:
        """Whether the slot's task stays on its drained node for the sake of its group, at most until the timeout."""
        if not self.members.group:
            return False
        for task in slot.live:
            node = self.snapshot.node(task.node_id)
            if node is None or not is_drained(node) or not reason_to_move(self.snapshot, task, now=self.now):
                continue
            if not self.members.admits_drain(task, node):
                self.recheck_times.append(drain_deadline(node))
                return True
        return False

    def _reason_to_leave(self, task: Task) -> Why:
        key = (task.node_id, task.spec_version)
        why = self.eviction_reasons.get(key)
        if why is None:
            revision = self.snapshot.revision_of(task)
            template = revision.task_template if revision is not None else self.service.spec.task_template
            why = reason_to_leave(task, self.snapshot.node(task.node_id), template.placement)
            if task.node_id:
                self.eviction_reasons[key] = why
        return why

    def _leaves_last(self, slot: Slot) -> bool:
        return any(task.id in self.leaving_last for task in slot.live)

    def _is_moving(self, task: Task) -> bool:
        if task.id in self.leaving_last:
            return True
        if self.has_cluster_volumes:
            return self._waits_for_volume_move(task)
        # A task that is tied to its data cannot be replaced elsewhere, so it leaves only when it must.
        can_move = self.service.spec.mode.replicated is not None and not self.is_pinned
        return can_move and not has_created_folder(task) and bool(reason_to_move(self.snapshot, task, now=self.now))

    def _waits_for_volume_move(self, task: Task) -> bool:
        node = self.snapshot.node(task.node_id)
        if node is None or self.is_pinned or not may_wait_for_move(self.snapshot, task):
            return False
        if not is_drained(node) and self._is_eligible(node):
            return False  # only its old spec excludes the node, so the volumes stay

        if node.id not in self.eviction_deadlines:
            deadline = eviction_deadline(self.snapshot, node)
            self.eviction_deadlines[node.id] = deadline
            if math.isfinite(deadline):
                self.recheck_times.append(deadline)
        return self.now < self.eviction_deadlines[node.id]

    def _withdraw_from_impaired_nodes(self) -> None:
        for slot in self._slots().values():
            if slot.is_running and len(slot.live) == 1:
                continue
            withdrawn = [task for task in map(self.conditions.withdrawn, slot.live) if task is not None]
            for task in withdrawn:
                self._put(task)
            # It never ran, so the restart policy does not apply; but a restart delay that has begun continues.
            if withdrawn and len(withdrawn) == len(slot.live):
                last = withdrawn[-1]
                self._replace(slot, RestartDecision(max(self.now, last.start_after), last.stop_why), last)
        if self.conditions.recheck_at is not None:
            self.recheck_times.append(self.conditions.recheck_at)

    # -- tasks that have ended

    def _restart_dead_tasks(self) -> None:
        for slot in self._slots().values():
            if len(slot.live) == len(slot.tasks):
                continue
            if dead := [task for task in slot.tasks if task.is_wanted and task.state.is_terminal]:
                self._restart(slot, dead)
            elif not slot.live and isinstance(slot.key, int) and was_stopped_with_service(slot.newest):
                self._replace(slot, RestartDecision(self.now, "its service was started again"), slot.newest)
            elif not slot.live and isinstance(slot.key, int) and was_stopped_by_restore(slot.newest):
                self._replace(slot, RestartDecision(self.now, slot.newest.stop_why), slot.newest)

    def _restart(self, slot: Slot, dead: Sequence[Task]) -> None:
        ended = self._task_to_restart(slot, dead)
        for task in dead:
            if task is not ended:
                self._set_desired_state(task, TaskState.SHUTDOWN, "it has ended")
        if ended is None:
            return

        old = predecessor_in(slot)
        version = self.versions.next_version(slot.key, ended) if old is None else self.service.spec_version
        decision = self._restart_decision(ended, version)
        if self._defers_replacement(ended, decision):
            return
        self._set_desired_state(ended, TaskState.SHUTDOWN, "it has ended")
        self.reasons.append(decision.why)
        if decision.start_after is not None:
            beside = old if ended.prefetch is not None else None
            self._create(slot.key, version, decision.start_after, decision.why, beside=beside)

    def _task_to_restart(self, slot: Slot, dead: Sequence[Task]) -> Task | None:
        """Return the dead task that needs a successor; None if a live task takes its place."""
        if not self._is_slot_eligible(slot):
            return None

        held_back = [task for task in dead if self.versions.is_held_back(slot.key, task)]
        if held_back and predecessor_in(slot) is None:
            return held_back[-1]

        needs_successor = not slot.live or restarts_beside_old_task(self.service, slot)
        return dead[-1] if needs_successor else None

    def _restart_decision(self, dead: Task, next_version: int) -> RestartDecision:
        if dead.spec_version < next_version:
            return RestartDecision(self.now, f"task {dead.id} ended and its spec is outdated")
        if dead.spec_version > next_version:
            return RestartDecision(self.now, f"task {dead.id} ended, and spec version {next_version} last worked")
        if dead.state is TaskState.ORPHANED:
            return restart_after_node_loss(self.policy, now=self.now, why=f"the node of task {dead.id} was removed")
        decision = restart_after_exit(self.service, dead, now=self.now)
        return replace(decision, why=f"{decision.why} (index {dead.version})")

    def _defers_replacement(self, dead: Task, decision: RestartDecision) -> bool:
        """Whether to create a slot's next task only when it may run, because the last one failed while preparing.

        Until then the rejected task stays wanted, which is how later decisions know that the slot was not given up.
        """
        was_not_prepared = dead.state is TaskState.REJECTED or is_node_fault(dead)
        if not was_not_prepared or decision.start_after is None or decision.start_after <= self.now:
            return False
        self.recheck_times.append(decision.start_after)
        return True

    def _restore_working_version(self) -> None:
        """Refill the slots that have lost their old task, and whose new task was rejected or has found no node."""
        for slot in self._slots().values():
            new = slot.live[-1] if slot.live else slot.newest  # the old version may have restarted beside it
            is_stuck = all(t.spec_version == new.spec_version and t.state is TaskState.PENDING for t in slot.live)
            if not is_stuck or new.spec_version != self.service.spec_version or not self._is_slot_eligible(slot):
                continue

            version = self.versions.next_version(slot.key, new)
            if version != new.spec_version:
                why = f"the update is paused, and spec version {version} last worked"
                for task in slot.live:
                    self._stop_replaced(slot, task, why)
                self._replace(slot, RestartDecision(self.now, why), new)

    def _review_prefetches(self) -> None:
        for slot in self._slots().values():
            for task in slot.live:
                if task.prefetch is not None and task.is_prefetching:
                    self._put(self.prefetches.reviewed(slot, task))

    # -- the set of slots

    def _is_slot_eligible(self, slot: Slot) -> bool:
        """Whether a global service's slot is still on a node that should run it."""
        if not isinstance(slot.key, str):
            return True
        node = self.snapshot.node(slot.key)
        if node is None or not self._is_eligible(node):
            return False
        # An update that no node supports must stall at its first slot, and not remove the tasks of all nodes.
        return self._supports(node) or any(map(self._is_up_to_date, slot.live)) or self._supports.has_no_suitable_node

    def _is_up_to_date(self, task: Task) -> bool:
        """Whether a task is assigned to its node and matches the service's spec, apart from placement."""
        revision = self.snapshot.revision_of(task)
        is_placed = task.state >= TaskState.ASSIGNED
        return is_placed and revision is not None and differs_only_in_placement(revision, self.service)

    @cached_property
    def _supports(self) -> NodeSupport:
        return NodeSupport(self.snapshot, self.service)

    def _scale_to_replicas(self) -> None:
        desired = desired_replicas(self.snapshot, self.service)
        slots = self._slots()
        step = decide_scaling(self.snapshot, self.service, slots, desired)
        if step.remove:
            is_gap = len(slots) == desired
            change = f"its slots are to be 1 to {desired}" if is_gap else f"scaled down to {plural(desired, 'replica')}"
            why = f"{change} ({self._replica_count_source()})"
            for slot in step.remove:
                self._remove_slot(slot, why)
            self.reasons.append(why)
        elif step.add:
            replicas = "1 replica" if desired == 1 else f"{desired} replicas"
            origin = self._replica_count_source()
            start_after = first_start_time(self.service, now=self.now)
            for number in step.add:
                version = self.versions.next_version(number)
                self._create(number, version, start_after, f"the service needs {replicas} ({origin})")
            self.reasons.append(f"{len(slots)} of {desired} slots filled")

    def _replica_count_source(self) -> str:
        scale = self.snapshot.find(Scale, self.service.id)
        if scale is None or not scale.reason:
            return f"Raft index {self.service.version}"
        return f"autoscaled {change_text(scale)}; Raft index {scale.version}"

    def _one_slot_per_node(self) -> None:
        slots = self._slots()
        for key, slot in slots.items():
            node = self.snapshot.node(str(key))
            if node is not None and not self._keeps_slot(slot, node):
                self._remove_slot(slot, f"its node is no longer eligible for this service (index {node.version})")

        first_start = first_start_time(self.service, now=self.now)
        for node in self.snapshot.nodes():
            self._fill_node(node, slots.get(node.id), first_start)

    def _keeps_slot(self, slot: Slot, node: Node) -> bool:
        """Whether a global service's slot stays. It may outlast the eligibility of its node."""
        if self._is_slot_eligible(slot) or is_lost(node) or self._leaves_last(slot):
            return True
        if keeps_room_for_reboot(self.snapshot, slot, node):
            return True
        if is_drained(node) and self.versions.may_have_converted_data(slot.key):
            return True  # a new slot would get the working version

        # A reboot lifts its drain for a task that has crashed, so it must see the crash.
        has_crashed = any(t.state.is_failure and t.status.timestamp >= node.availability_since for t in slot.tasks)
        return has_crashed and may_lift_drain(self.snapshot, node)

    def _fill_node(self, node: Node, slot: Slot | None, first_start: float) -> None:
        """Create a global service's task on a node that should have one and has none."""
        start_after: float | None
        if slot is None:
            version = self.versions.next_version(node.id)
            start_after = first_start
        else:
            # An update goes on without a node that is down. A stop of the service hides such an eviction.
            last = slot.newest
            has_lost_turn = was_evicted(last) or was_stopped_with_service(last) or was_stopped_by_restore(last)
            version = self.versions.next_version(node.id, None if has_lost_turn else last)
            start_after = self._next_start_time(slot, version)
        if start_after is None:
            return

        if accepts_new_tasks(node) and self._is_eligible(node) and self._supports(node):
            self._create(node.id, version, start_after, f"one task per node (index {node.version})")
            self.reasons.append("one task per node")

    def _next_start_time(self, slot: Slot, next_version: int) -> float | None:
        """Return when the empty slot of a node that is back may be filled; None if it is filled or given up.

        A task that was shut down because its node was lost may have ended by itself meanwhile, so a slot without a live
        task stays empty only if the restart policy requires it.
        """
        newest = slot.newest
        if slot.live or newest.is_wanted:
            return None
        if newest.spec_version != next_version or was_interrupted(newest):
            return self.now  # another spec, or the end of a stop or volume operation, gets a new attempt
        if newest.state.is_failure or newest.state is TaskState.COMPLETE:
            return restart_after_exit(self.service, newest, now=self.now).start_after
        return self.now

    def _is_eligible(self, node: Node | None) -> bool:
        constraints = self.service.spec.task_template.placement.constraints
        return node is not None and is_eligible(node, constraints)

    # -- moves

    def _move(self) -> None:
        if self.has_cluster_volumes:
            return  # the tasks follow their volumes (volume_moves.py)

        slots = self._slots()
        step = decide_moves(self.snapshot, self.service, slots, staying_ids=self.leaving_last, now=self.now)
        for task in step.unmark:
            self._put(replace(self.tasks[task.id], move=None))

        for task, why in step.stop:
            slot = slots[slot_key(self.service, task)]
            if self._may_stop_for_move(slot, task):
                self._stop_replaced(slot, task, why)
        if step.stop:
            self._review_prefetches()  # an update in this pass then keeps the replacement whose images are there

        for slot, why in step.replace:
            self._begin_move(slot, why)
        self.recheck_times += step.recheck_times

    def _begin_move(self, slot: Slot, why: str) -> None:
        """Create the replacement of a slot's only live task. With stop-first, that stops now or after a prefetch."""
        old = slot.live[0]
        old_spec = spec_of_revision(self.service, self.snapshot.revision_of(old))
        may_overlap = all(
            starts_first(self.snapshot, each) for each in (self.service, replace(self.service, spec=old_spec))
        )

        if may_overlap:
            self._replace(slot, RestartDecision(self.now, why), old)
        elif (kept := self.prefetches.task_to_keep(slot)) is not None:
            self._replace(slot, RestartDecision(self.now, why), old, beside=kept)
        elif self._may_stop_for_move(slot, old):
            self._stop_replaced(slot, old, why)
            self._replace(slot, RestartDecision(self.now, why), old)

    def _may_stop_for_move(self, slot: Slot, task: Task) -> bool:
        if not self.members.group or task.state is not TaskState.RUNNING:
            return True
        if any(other.id != task.id and other.state is TaskState.RUNNING for other in slot.live):
            return True
        node = self.snapshot.node(task.node_id)
        if node is not None and is_drained(node):
            return not self._awaits_members_in_drain(slot)
        return self.members.admits_move(task.slot)

    def _rebalance(self) -> tuple[Change, ...]:
        """Return the move marks that rebalance the service, if it has automatic rebalancing enabled."""
        is_enabled = self.service.spec.move_config.rebalances and not self.has_cluster_volumes
        if not is_enabled or not can_be_rebalanced(self.service):
            return ()
        is_uneven, recheck_at = should_rebalance(self.snapshot, self.service, now=self.now)
        if recheck_at is not None:
            self.recheck_times.append(recheck_at)
        if not is_uneven or any(len(slot.live) != 1 or not slot.is_running for slot in self._slots().values()):
            return ()
        plan, _ = rebalance(self.snapshot, [self.service], now=self.now)
        if plan.why:
            self.reasons.append(plan.why)
        return plan.changes

    # -- updates

    def _update(self) -> None:
        step = self._next_update_step()
        self.service_after = self._with_version_records(step.service)
        self.extra += step.extra
        self.recheck_times += step.recheck_times
        if step.why:
            self.reasons.append(step.why)
        if step.service.spec_version != self.service.spec_version:
            return  # a rollback has just begun: the next decision works with its spec

        # First the slots that the update has taken earlier, whose old task may stop now.
        self._end_overlaps()
        for task, why in self.prefetches.stops_for_update(step.service, self._slots()):
            if not self.members.why_update_waits(task.slot):
                self._set_desired_state(task, TaskState.SHUTDOWN, why)

        for slot in step.replace:
            self._begin_update(slot, step.why)

    def _with_version_records(self, service: Service) -> Service:
        """Return the service with its `removed_slots` and `working_version` as they must be after this pass."""
        if self.removed_slots:
            service = replace(service, removed_slots={**service.removed_slots, **self.removed_slots})
        service = without_spent_fallback(self.snapshot, service, self._slots())

        if not self._slots() and self.versions.may_have_converted_data():
            # Scaled to zero: the tasks that knew this are removed, but the data stays.
            service = replace(service, working_version=service.spec_version)
        return service

    def _end_overlaps(self) -> None:
        """In slots with several live tasks, stop the old one if the new one runs, or can only run in its place."""
        blocking: list[tuple[Slot, Task]] = []
        for slot in self._slots().values():
            if len(slot.live) < 2:
                continue
            keep_until = keep_old_task_until(self.service, slot, now=self.now)
            if keep_until > self.now:
                self.recheck_times.append(keep_until)
                continue

            for task in superseded(self.snapshot, self.service, slot):
                self._stop_replaced(slot, task, f"the task of spec version {self.service.spec_version} runs")
            blocking += [(slot, task) for task in self.capacity.blocking_tasks(slot)]

        if blocking:
            self._fall_back_to_stop_first(blocking)

    def _begin_update(self, slot: Slot, why: str) -> None:
        """Create a slot's new task. At most one old task stays: until the new one runs, or has its images."""
        serving = self._task_to_overlap(slot)
        prefetch_beside = self.prefetches.task_to_keep(slot) if serving is None else None

        for task in slot.live:
            if task is not serving and task is not prefetch_beside:
                self._stop_replaced(slot, task, why)
        self._create(slot.key, self.service.spec_version, self.now, why, beside=prefetch_beside)

    def _task_to_overlap(self, slot: Slot) -> Task | None:
        """Return the task that a start-first update keeps. One that does not run would serve nothing meanwhile."""
        if not updates_start_first(self.snapshot, self.service, slot):
            return None
        running = [task for task in slot.live if task.state is TaskState.RUNNING]
        if not running:
            return None
        # With retries, the newer of two running tasks has not run for the monitor time yet.
        return running[0] if retries_failed_tasks(self.service) else running[-1]

    def _fall_back_to_stop_first(self, blocking: list[tuple[Slot, Task]]) -> None:
        due_at = stop_first_fallback_at(self.snapshot, self.service, now=self.now)
        if due_at <= self.now:
            why = "no other node has capacity for its slot's new task"
            for slot, task in blocking:
                new = slot.live[-1]
                if new.state is TaskState.PENDING and self.prefetches.task_to_keep(slot) is task:
                    self._put(with_prefetch(new, Prefetch(predecessor_id=task.id), now=self.now))
                elif not self.members.why_update_waits(task.slot):
                    self._set_desired_state(task, TaskState.SHUTDOWN, why)
        elif math.isfinite(due_at):
            self.recheck_times.append(due_at)

    def _next_update_step(self) -> UpdateStep:
        """Return the update's next step. Slots whose new task could not start now are left out and updated last."""
        slots = self._slots()
        removal = ""
        if self.service.spec.stable_slots:
            slots = dict(reversed(list(slots.items())))
            removal = self._removal_in_progress()

        waiting: dict[SlotKey, str] = {}
        for key, slot in slots.items():
            if why := self._why_update_waits(slot, removal):
                waiting[key] = why
        if waiting:
            slots = dict(sorted(slots.items(), key=lambda item: item[0] in waiting))

        step = decide_update(
            self.snapshot,
            self.service,
            slots,
            now=self.now,
            hooks=self.hooks,
            was_adopted=self.has_adopted_version,
            are_members=bool(self.members.group),
            member_failure=self.members.failed_update(),
        )
        return self._without_waiting_slots(step, waiting)

    def _without_waiting_slots(self, step: UpdateStep, waiting: Mapping[SlotKey, str]) -> UpdateStep:
        """Drop the chosen slots that are `waiting` or must wait for other members, and report the first reason."""
        own_waits = [waiting[slot.key] for slot in step.replace if slot.key in waiting]
        member_waits = self._member_waits(step, waiting) if self.members.group else {}

        blocked: StateReason | None = None
        if own_waits:
            blocked = blocked_reason(own_waits[0])
        elif member_waits:
            number, why = next(iter(member_waits.items()))
            blocked = blocked_reason(why, down_member=self.members.down_blocker_name(number))

        status = step.service.update_status
        if status.state.is_in_progress:
            if blocked is not None:
                status = with_reason(status, blocked)
            elif known_reason(status.reason).code == ReasonCode.UPDATE_BLOCKED:
                status = with_reason(status, in_progress(status.state))

        ready = tuple(slot for slot in step.replace if slot.key not in waiting and slot.key not in member_waits)
        return replace(step, service=replace(step.service, update_status=status), replace=ready)

    def _member_waits(self, step: UpdateStep, waiting: Container[SlotKey]) -> dict[int, str]:
        """Return why slots must wait for other members: before their prefetch, and again before the stop after it."""
        pulled = [task.slot for task, _ in self.prefetches.stops_for_update(step.service, self._slots())]
        chosen = [slot.newest.slot for slot in step.replace if slot.key not in waiting]

        waits: dict[int, str] = {}
        for number in (*pulled, *chosen):
            if why := self.members.why_update_waits(number):
                waits[number] = why
        return waits

    def _removal_in_progress(self) -> str:
        """Stable slots are scaled down before they are updated: doing both at once could cost a quorum."""
        slots = self._slots()
        is_shrinking = len(slots) > desired_replicas(self.snapshot, self.service)
        if is_shrinking or slot_being_removed(self.snapshot, self.tasks.values(), slots):
            return "the highest slots are being removed first"
        return ""

    def _why_update_waits(self, slot: Slot, removal: str) -> str:
        """Return why a slot with an old task cannot be updated now, or "". `removal` is a reason for all slots."""
        if not slot.live or slot.live[-1].spec_version == self.service.spec_version:
            return ""
        if removal:
            return removal
        if self._leaves_last(slot):
            return "its task can run only on a node that is drained"

        newest = slot.newest
        if is_node_fault(newest):
            retry_at = retry_after_node_fault(newest, now=self.now)
            if retry_at > self.now:
                self.recheck_times.append(retry_at)
                return f"the last attempt failed with the node condition {newest.status.node_condition}"

        restart_at = next_attempt_at(self.service, slot, now=self.now)
        if restart_at > self.now:
            self.recheck_times.append(restart_at)
            return "the last attempt has ended, and the restart delay is not over"

        volume_wait = why_update_awaits_move(self.snapshot, self.service, slot) if self.has_cluster_volumes else ""
        frees_disk = any(is_recreated_to_free_disk(self.snapshot, self.service, task) for task in slot.live)
        return volume_wait or ("" if frees_disk else self.conditions.why_update_waits(slot))

    # -- what new tasks wait for and take over

    def _start_ready_tasks(self) -> None:
        for slot in self._slots().values():
            waiting = [t for t in slot.live if t.desired_state is TaskState.READY and not t.is_prefetching]
            for task in waiting:
                # Never wait longer than the policy's longest delay.
                longest = max(self.policy.delay_seconds, self.policy.max_delay_seconds)
                delay_ends_at = past_timestamp(task.start_after - longest, now=self.now) + longest
                if delay_ends_at > self.now:
                    self.recheck_times.append(task.start_after)
                elif task.id not in self.created and self._predecessors_stopped(slot, task):
                    self._set_desired_state(task, TaskState.RUNNING)

    def _await_ports(self) -> None:
        if self.service_after.spec_version != self.service.spec_version:
            return  # a rollback has just begun
        waits = PortWaits(self.snapshot, self.service_after, self._slots(), now=self.now)
        for task in waits.changed_tasks(self.created):
            self._put(task)
        self.recheck_times += waits.recheck_times

    def _hand_over_rooms(self) -> None:
        needs_room = any(map(room_of, self.snapshot.revisions_of_service(self.service.id)))
        has_booking = any(task.booking for task in self.stored.values())
        if not (needs_room or has_booking):
            return

        for slot in self._slots().values():
            is_at_rest = slot.is_running and len(slot.tasks) == 1 and slot.newest.booking is None
            if is_at_rest:
                continue
            # The booking of a global service's slot also depends on its node.
            is_global = isinstance(slot.key, str)
            if is_global or any(task is not self.stored.get(task.id) for task in slot.tasks):
                for task in hand_over_room(self.snapshot, slot, self.stored, awaits_node=self._awaits_node(slot)):
                    self._put(task)

    def _awaits_node(self, slot: Slot) -> bool:
        """Whether a global service's slot is empty, and gets a task when its node accepts one."""
        if isinstance(slot.key, int):
            return False
        return self._next_start_time(slot, self.versions.next_version(slot.key, slot.newest)) is not None

    def _predecessors_stopped(self, slot: Slot, task: Task) -> bool:
        if task.node_id and unconfirmed_writers(self.snapshot, self.service, task, slot.tasks):
            return False  # without a node, it waits in the scheduler

        stopping = [t for t in slot.tasks if t.id != task.id and blocks_replacement(self.snapshot, t)]
        if all(is_fenced(self.snapshot, t) for t in stopping):
            return True

        writes_data = any(map(has_writable_mount, templates_in_use(self.snapshot, self.service)))
        if self.service.spec.stable_slots or writes_data:
            # Never overlap two writers, or two members with the same identity, however long the first takes to stop.
            return False

        deadline = task.start_after + STOP_WAIT_SECONDS + max(map(self._stop_allowance_seconds, stopping))
        self.recheck_times.append(deadline)
        return deadline <= self.now

    def _stop_allowance_seconds(self, task: Task) -> float:
        """Return how long a task may take to stop: its drain delay plus its stop grace period."""
        revision = self.snapshot.revision_of(task)
        if revision is None:
            return 0.0
        container = revision.task_template.container_spec
        return container.drain_delay_seconds + container.stop_grace_period_seconds

    # -- the changes

    def _set_desired_state(self, task: Task, state: TaskState, why: Why = "") -> None:
        current = self.tasks.get(task.id) or self.created.get(task.id)
        if current is not None:
            self._put(with_desired_state(current, state, str(why), structured(why)))

    def _stop_replaced(self, slot: Slot, task: Task, why: str) -> None:
        """Stop a task; if another one of its slot runs, possibly only after its connections have closed."""
        self._set_desired_state(task, TaskState.REMOVE if task.is_prefetching else TaskState.SHUTDOWN, why)
        has_successor = any(t.id != task.id and t.state is TaskState.RUNNING for t in slot.live)
        if has_successor and may_drain_connections(self.snapshot, self.service, slot, task):
            self._put(replace(self.tasks[task.id], drain_connections_until=int(self.now) + CONNECTION_DRAIN_SECONDS))

    def _put(self, task: Task) -> None:
        if task.id in self.created:
            self.created[task.id] = task
        else:
            self.tasks[task.id] = task
        self.table.put(task)

    def _remove_slot(self, slot: Slot, why: str) -> None:
        if version := self.versions.converting_version(slot.key):
            self.removed_slots[str(slot.key)] = version
        for task in slot.tasks:
            self._set_desired_state(task, TaskState.REMOVE, why)
        self.extra += [Delete("task", task.id, task.version) for task in self._history.pop(slot.key, ())]

    @cached_property
    def _history(self) -> dict[SlotKey, list[Task]]:
        """Only to be deleted with its slot."""
        history: dict[SlotKey, list[Task]] = {}
        for task in self.snapshot.tasks_of_service(self.service.id):
            if task.id not in self.stored:
                history.setdefault(slot_key(self.service, task), []).append(task)
        return history

    def _replace(self, slot: Slot, decision: RestartDecision, old: Task, *, beside: Task | None = None) -> None:
        self.reasons.append(decision.why)
        if decision.start_after is not None:
            version = self.versions.next_version(slot.key, old)
            self._create(slot.key, version, decision.start_after, decision.why, beside=beside)

    def _create(
        self, key: SlotKey, spec_version: int, start_after: float, why: str, *, beside: Task | None = None
    ) -> None:
        """Create a slot's next task. With `beside`, it prefetches while that task runs."""
        others = self.table.tasks_in(key)
        task = Task(
            id=self.new_id(),
            created_at=self.now,
            service_id=self.service.id,
            slot=key if isinstance(key, int) else 0,
            node_id=key if isinstance(key, str) else "",
            spec_version=spec_version,
            status=TaskStatus(state=TaskState.PENDING, timestamp=self.now, message="waiting for a node"),
            desired_state=TaskState.RUNNING,
            start_after=start_after,
            why=why,
            prefetch=None if beside is None else Prefetch(predecessor_id=beside.id),
        )

        must_wait = beside is not None or start_after > self.now or has_stopping_task(self.snapshot, others)
        if must_wait:
            task = replace(task, desired_state=TaskState.READY)
            self.recheck_times.append(start_after)

        task = as_successor(self.snapshot, self.service, task, others)
        self.created[task.id] = task
        self.table.put(task)
