"""Prefetch: keep a task that must stop first running until its replacement has room and images (pure).

The replacement is created beside the old task, but stays pending and so needs nothing that the old task holds.
scheduler/prefetch.py chooses its node, if one can take it, and dispatcher/prefetch.py has that node pull. The update or
move then stops the old task. Once the replacement is alone in its slot, for whatever reason, it is released to the
scheduler.

A pull that fails or stalls rejects the replacement. The slot then looks like one whose start-first update has failed,
and the same rules apply.
"""

from collections.abc import Mapping
from functools import cached_property
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.tasks.slot_health import PAUSED_UPDATES
from pyswarm.common.rules.tasks.slot_history import SlotKey, slot_key
from pyswarm.common.rules.tasks.task_waits import current_update_config, stall_limit_seconds
from pyswarm.manager.core.orchestrator.moves.drain import reason_to_move
from pyswarm.manager.core.orchestrator.moves.drain_order import DrainOrder
from pyswarm.manager.core.orchestrator.slots import Slot
from pyswarm.manager.core.orchestrator.updates.capacity import ReplacementCapacity
from pyswarm.manager.core.orchestrator.updates.outdated import Outdated
from pyswarm.manager.core.orchestrator.updates.progress import progress_of
from pyswarm.manager.core.orchestrator.updates.restarts import is_recreated_to_free_disk
from pyswarm.manager.core.orchestrator.updates.working_version import VersionPolicy
from pyswarm.manager.core.tasks.conditions import worst_condition
from pyswarm.manager.core.tasks.placement import is_drained, is_eligible
from pyswarm.manager.core.tasks.prefetch import (
    can_prefetch,
    must_prefetch,
    prefetch_state,
    pulled_node_id,
    with_failed_prefetch,
    with_prefetch,
)
from pyswarm.manager.core.tasks.transitions import with_desired_state
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Prefetch, Service, Task
from pyswarm.proto.model.states import Availability, PrefetchState, TaskState

CHECKED_NODES_MAX: Final = 16
"""In a larger cluster, asking the scheduler for the node is cheaper than looking for the images on all nodes."""


class PrefetchPolicy:
    """The decisions of one pass over a service."""

    def __init__(
        self,
        snapshot: Snapshot,
        service: Service,
        versions: VersionPolicy,
        capacity: ReplacementCapacity,
        *,
        now: float,
    ) -> None:
        self._versions = versions
        self._capacity = capacity
        self._snapshot = snapshot
        self._service = service
        self._drain_orders: dict[str, DrainOrder] = {}
        self._now = now
        self._is_outdated = Outdated(snapshot, service)
        self.recheck_times: list[float] = []

    def task_to_keep(self, slot: Slot) -> Task | None:
        """Return the task that stays while the slot's next one prefetches; None if there is no need for a prefetch."""
        task = self._most_useful_task(slot)
        if task is None or self._is_stranded(task) or is_recreated_to_free_disk(self._snapshot, self._service, task):
            return None

        is_sure_to_start = not self._may_lack_images(slot) and self._capacity.is_sure_to_fit(task)
        return None if is_sure_to_start else task

    def reviewed(self, slot: Slot, task: Task) -> Task:
        """Return a prefetching task as it should be now: released, cancelled, rejected, or in need of another node."""
        now = self._now
        prefetch = task.prefetch
        assert prefetch is not None

        predecessor = predecessor_in(slot)
        if predecessor is None:
            released = replace(prefetch, state=PrefetchState.RELEASED) if pulled_node_id(task) else None
            return replace(with_prefetch(task, released, now=now), start_after=now)
        if not self._is_still_needed(task, predecessor):
            return with_desired_state(task, TaskState.REMOVE, "the task that it was to replace stays")

        if prefetch.node_id and not self._is_node_usable(task, prefetch):
            without_node = Prefetch(predecessor_id=predecessor.id)
            return replace(with_prefetch(task, without_node, now=now), start_after=now)
        if prefetch.state is PrefetchState.PULLING and (error := self._stall_error(task)):
            return with_failed_prefetch(task, error, now=now)

        if prefetch.predecessor_id != predecessor.id:
            return replace(task, prefetch=replace(prefetch, predecessor_id=predecessor.id))
        return task

    def stops_for_update(self, service: Service, slots: Mapping[SlotKey, Slot]) -> list[tuple[Task, str]]:
        """Return the outdated tasks that may stop now, with the reasons. `service` has this pass's update status."""
        if service.update_status.state in PAUSED_UPDATES:
            return []

        stops: list[tuple[Task, str]] = []
        for slot in slots.values():
            if len(slot.live) < 2:
                continue
            for new in slot.live:
                if prefetch_state(new) is PrefetchState.PULLED and new.spec_version == service.spec_version:
                    stops += [(old, new.why) for old in slot.live if self._is_outdated(old)]
        if not stops:
            return []

        # A task that does not run may always stop, but its slot uses up the parallelism too.
        idle = [(task, why) for task, why in stops if task.state is not TaskState.RUNNING]
        running = [(task, why) for task, why in stops if task.state is TaskState.RUNNING]
        running_max = max(0, self._free_parallelism(service, slots) - len(idle))
        return idle + running[:running_max]

    def _free_parallelism(self, service: Service, slots: Mapping[SlotKey, Slot]) -> int:
        """Other slots may have gone down during the pull, and they count against the parallelism."""
        config = current_update_config(service)
        down = {
            key: slot
            for key, slot in slots.items()
            if not slot.is_running and not any(map(self._is_outdated, slot.live))
        }
        unsettled = progress_of(service, down, (), config, now=self._now).unsettled
        return (config.parallelism or len(slots)) - unsettled

    def _most_useful_task(self, slot: Slot) -> Task | None:
        for state in (TaskState.RUNNING, TaskState.STARTING):
            for task in slot.live:
                if task.state is state:
                    return task

        # A task that waits to restart is worth keeping if the alternative is a revision that was rejected.
        waiting = (task for task in slot.live if not task.is_prefetching)
        return next((task for task in waiting if self._versions.is_held_back(slot.key, task)), None)

    def _may_lack_images(self, slot: Slot) -> bool:
        if isinstance(slot.key, int):
            return self._may_any_node_lack_images
        node = self._snapshot.node(slot.key)
        return node is not None and must_prefetch(self._snapshot, node, self._service.spec.task_template)

    @cached_property
    def _may_any_node_lack_images(self) -> bool:
        snapshot, template = self._snapshot, self._service.spec.task_template
        if snapshot.count("node") <= CHECKED_NODES_MAX:
            eligible = [node for node in snapshot.nodes() if is_eligible(node, template.placement.constraints)]
            if eligible:
                return any(must_prefetch(snapshot, node, template) for node in eligible)
        return any(map(can_prefetch, snapshot.nodes()))

    def _is_still_needed(self, task: Task, predecessor: Task) -> bool:
        if self._is_stranded(predecessor):
            return False
        is_moving = bool(reason_to_move(self._snapshot, predecessor, now=self._now))
        if task.spec_version == self._service.spec_version:
            return is_moving or self._is_outdated(predecessor)
        return is_moving and self._versions.is_held_back(slot_key(self._service, task), task)

    def _is_stranded(self, task: Task) -> bool:
        """Whether the task is on a drained node and no other takes it. drain_order.py decides when it stops."""
        node = self._snapshot.node(task.node_id)
        if node is None or not is_drained(node):
            return False
        if node.id not in self._drain_orders:
            self._drain_orders[node.id] = DrainOrder(self._snapshot, node, now=self._now)
        return self._drain_orders[node.id].is_bound(self._service, task)

    def _is_node_usable(self, task: Task, prefetch: Prefetch) -> bool:
        node, revision = self._snapshot.node(prefetch.node_id), self._snapshot.revision_of(task)
        if node is None or revision is None or node.spec.availability is not Availability.ACTIVE:
            return False
        if prefetch.state is PrefetchState.PULLING and not can_prefetch(node):
            return False  # its agent was downgraded
        # The scheduler has accepted the conditions that the node had when it was chosen.
        condition = worst_condition(node, revision.task_template.networks)
        has_new_condition = condition is not None and prefetch.started_at < condition.since <= self._now
        return not has_new_condition and is_eligible(node, revision.task_template.placement.constraints)

    def _stall_error(self, task: Task) -> str:
        """Return an error if the pull has missed its deadline. The task's timestamp is that of its last progress."""
        deadline = current_update_config(self._service).progress_deadline_seconds
        if not deadline:
            return ""

        status = task.status
        limit = stall_limit_seconds(status, deadline, waited_seconds=status.timestamp - task.created_at)
        due_at = max(status.timestamp, self._service.update_status.started_at) + limit
        if due_at <= self._now:
            return f"no progress for {limit:g} s (the progress deadline): {status.err or status.message}"
        self.recheck_times.append(due_at)
        return ""


def predecessor_in(slot: Slot) -> Task | None:
    """Return the task beside which the slot's replacement prefetches, if it is still live."""
    return next((task for task in slot.live if not task.is_prefetching), None)
