"""The order of a drain: tasks that can move go first, and those that are bound to the node stop last (pure).

An application may need its database to start. So a bound task keeps running until the replacements of the others have
started, or until the drain's timeout. In a rolling reboot it runs until features/reboots/planner.py ends the drain.
A task also outlasts its dependents on the node, even after the timeout. drain.py moves the tasks.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cached_property
from typing import Final

from pyswarm.common.rules.storage.host_data import written_folders
from pyswarm.common.rules.storage.host_folders import has_created_folder
from pyswarm.common.rules.tasks.restart_tracker import is_periodic, tracker_of
from pyswarm.common.rules.tasks.served_ports import PORT_WAIT_SECONDS
from pyswarm.common.rules.tasks.slot_history import SlotKey, is_dead
from pyswarm.common.rules.tasks.stop_order import direct_dependents, wait_limits
from pyswarm.common.rules.tasks.task_waits import waits_for_volume_operation
from pyswarm.common.specs.storage.cluster_volumes import has_cluster_mount
from pyswarm.manager.core.allocator.network_usage import networks_of
from pyswarm.manager.core.orchestrator.moves.drain import drain_deadline, starts_first
from pyswarm.manager.core.orchestrator.moves.volume_moves import eviction_deadline
from pyswarm.manager.core.orchestrator.slots import Slot, slots_of
from pyswarm.manager.core.orchestrator.timestamps import past_timestamp
from pyswarm.manager.core.scheduler.filters import CONDITIONS, refusal
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.tasks.dependencies import dependency_graph
from pyswarm.manager.core.tasks.node_reboots import is_awaited, is_held_for_reboot
from pyswarm.manager.core.tasks.placement import accepts_new_tasks, is_drained, is_lost, satisfies
from pyswarm.manager.core.volumes.locations import is_pinned_to_data
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Service, Task, revision_id
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.states import TaskState

RECHECK_SECONDS: Final = 1.0
"""A bound task waits for other services, whose events do not mark its own as dirty."""

LISTENING_SECONDS: Final = 4.0
SILENT_SECONDS: Final = 30.0
"""A task without a health check has started once it has listened, or else has run, for this long."""

_SlotCache = dict[str, Mapping[SlotKey, Slot]]
"""The slots of one snapshot by service id. Drained nodes share them, because a service may have thousands."""


def tasks_that_leave_last(
    snapshot: Snapshot, service: Service, slots: Collection[Slot], *, now: float
) -> dict[str, float]:
    """Return the ids of the service's tasks that stay on a drained node for now, each with the time to ask again."""
    running = {task.id: task for slot in slots for task in slot.live if task.state is TaskState.RUNNING}
    nodes = filter(None, map(snapshot.node, {task.node_id for task in running.values()}))
    drained_nodes = [node for node in nodes if is_drained(node) and not is_lost(node)]
    if not drained_nodes:
        return {}

    # After the timeout, drain.py would stop the replacement of a task that stays.
    being_replaced = {slot.live[0].id for slot in slots if len(slot.live) > 1 and slot.live[-1].node_id}
    recheck_times: dict[str, float] = {}
    slot_cache: _SlotCache = {}
    for node in drained_nodes:
        order = DrainOrder(snapshot, node, slot_cache, now=now)
        deadline = eviction_deadline(snapshot, node)
        tasks = [task for task in snapshot.tasks_of_node(node.id) if task.id in running]

        # A task outlasts its dependents, even after the deadline.
        for task in tasks:
            if task.id not in being_replaced and order.waits_for_dependents(service, task, deadline=deadline):
                recheck_times[task.id] = now + RECHECK_SECONDS

        # Until the deadline, a task that is bound to the node also waits for those that can move.
        if now < deadline:
            bound_ids = [task.id for task in tasks if order.leaves_last(service, task)]
            recheck_at = order.recheck_bound_tasks_at(deadline) if bound_ids else None
            if recheck_at is not None:
                recheck_times |= dict.fromkeys(bound_ids, recheck_at)
    return recheck_times


class DrainOrder:
    """Judges the tasks of one node in one snapshot. Jobs are left out, because a drain stops them at once."""

    def __init__(self, snapshot: Snapshot, node: Node, slot_cache: _SlotCache | None = None, *, now: float) -> None:
        self._snapshot = snapshot
        self._node = node
        self._now = now
        self._slot_cache = {} if slot_cache is None else slot_cache
        self._table = NodeTable(Snapshot.of(version=1))
        self._fits: dict[str, bool] = {}

    def leaves_last(self, service: Service, task: Task) -> bool:
        """A task that starts first, or follows its cluster volumes, stays anyway for as long as no node takes it."""
        stops_first = not (starts_first(self._snapshot, service) or has_cluster_mount(service.spec.task_template))
        return self._is_tied(service, task) or (stops_first and not self._fits_elsewhere(service))

    def is_bound(self, service: Service, task: Task) -> bool:
        """Whether the task's slot can be filled only on this node."""
        return self._is_tied(service, task) or not self._fits_elsewhere(service)

    def recheck_bound_tasks_at(self, deadline: float) -> float | None:
        """Return when to ask again about the tasks that leave last; None if they may stop now.

        `deadline` is the eviction deadline, which is infinite while volumes are being moved off the node.
        """
        next_check_at = min(deadline, self._now + RECHECK_SECONDS)
        if math.isinf(deadline):
            return next_check_at
        if is_held_for_reboot(self._snapshot, self._node):
            return deadline  # the reboot's planner ends the drain earlier by writing the node

        are_others_moving = self.has_movable_tasks() or any(at > self._now for _, at in self.start_times())
        return next_check_at if are_others_moving else None

    def waits_for_dependents(self, service: Service, task: Task, *, deadline: float) -> bool:
        """Whether a task stays because a dependent still runs on the node. `deadline` is the eviction deadline."""
        if not self._dependents.get(service.id):
            return False

        leaves_last = self.leaves_last(service, task)
        follows_volumes = has_cluster_mount(service.spec.task_template)
        if not leaves_last and not follows_volumes:
            deadline = drain_deadline(self._node)

        # A reboot ends its drain by moving the deadline into the past, so the stops begin with that write.
        stops_began_at = max(deadline, past_timestamp(self._node.updated_at, now=self._now))
        if self._now >= stops_began_at + self._wait_limits[service.id]:
            return False

        dependents = self._dependent_tasks(service)
        if leaves_last or self._now >= deadline:
            return any(dependents)
        if starts_first(self._snapshot, service) or follows_volumes:
            return False
        # A bound dependent waits for this task to move, and then uses its replacement.
        return any(not (other.is_live and self.is_bound(dependent, other)) for dependent, other in dependents)

    def has_movable_tasks(self) -> bool:
        return any(task.is_live and not self.is_bound(service, task) for service, task in self.tasks())

    def start_times(self, service_ids: Iterable[str] = ()) -> Iterator[tuple[Service, float]]:
        """Yield when each task that was created in this drain will have started; infinity if that is not known yet.

        Only the slots that had a task here count, and all slots of the services in `service_ids`.
        """
        drained_at = self._node.availability_since
        own_slots = self._own_slots()
        whole_service_ids = frozenset(service_ids)
        services = filter(None, map(self._snapshot.service, sorted({*whole_service_ids, *own_slots})))

        for service in filter(self._is_replaced_elsewhere, services):
            slots = self._slots_of(service)
            keys = slots.keys() if service.id in whole_service_ids else own_slots[service.id]
            for slot in filter(None, map(slots.get, keys)):
                if slot.newest.created_at < drained_at:
                    continue
                started_at = self._started_at(slot.newest)
                may_crash_again = _follows_failure(slot.newest, drained_at) and started_at > self._now
                yield service, math.inf if may_crash_again else started_at

    def tasks(self) -> Iterator[tuple[Service, Task]]:
        for task in self._snapshot.tasks_of_node(self._node.id):
            if (service := self._snapshot.service(task.service_id)) is not None and not service.spec.mode.is_job:
                yield service, task

    @cached_property
    def _placed_tasks(self) -> list[Task]:
        tasks = self._snapshot.tasks_of_node(self._node.id)
        return [task for task in tasks if TaskState.ASSIGNED <= task.state <= TaskState.RUNNING]

    @cached_property
    def _dependents(self) -> dict[str, list[str]]:
        return direct_dependents(dependency_graph(self._snapshot, self._placed_tasks))

    @cached_property
    def _wait_limits(self) -> dict[str, float]:
        services = filter(None, map(self._snapshot.service, self._dependents))
        return wait_limits(self._dependents, {service.id: service.spec.task_template for service in services})

    def _dependent_tasks(self, service: Service) -> Iterator[tuple[Service, Task]]:
        """Yield the node's tasks, including those of jobs, that depend on the service directly or indirectly."""
        ids = {service.id}
        for id in reversed(self._dependents):
            if id in ids:
                ids.update(self._dependents[id])
        ids.remove(service.id)
        for task in self._placed_tasks:
            if task.service_id in ids and (dependent := self._snapshot.service(task.service_id)) is not None:
                yield dependent, task

    def _own_slots(self) -> dict[str, set[SlotKey]]:
        """Return, by service id, the slots that are on the node or have left it in its drain."""
        snapshot, node = self._snapshot, self._node
        present = [task for task in snapshot.tasks_of_node(node.id) if not is_dead(task)]
        slots: dict[str, set[SlotKey]] = {}
        for task in (*present, *snapshot.found_by(Task, "drained", node.id)):
            slots.setdefault(task.service_id, set()).add(task.slot)
        return slots

    def _is_replaced_elsewhere(self, service: Service) -> bool:
        """Whether a drain gives the service's tasks replacements that are worth waiting for."""
        is_replicated = service.spec.mode.replicated is not None
        return is_replicated and not is_periodic(service) and not is_pinned_to_data(self._snapshot, service)

    def _slots_of(self, service: Service) -> Mapping[SlotKey, Slot]:
        if service.id not in self._slot_cache:
            self._slot_cache[service.id] = slots_of(service, self._snapshot.tasks_of_service(service.id))
        return self._slot_cache[service.id]

    def _started_at(self, task: Task) -> float:
        """Return when a task counts as started: infinity if that is not known yet, 0 if nothing is to be awaited."""
        if task.state is TaskState.PENDING and task.status.err:
            waits_for_writer = known_reason(task.status.reason).code == ReasonCode.WRITER
            is_temporary = waits_for_volume_operation(task) or waits_for_writer
            return math.inf if is_temporary else 0.0

        if task.state is TaskState.RUNNING and not task.status.is_checked:
            running_at = past_timestamp(task.status.running_at, now=self._now)
            if task.status.listeners is None or not task.status.listeners.ports:
                return running_at + SILENT_SECONDS
            # A task is written when its listeners change.
            return min(max(running_at, task.updated_at) + LISTENING_SECONDS, running_at + PORT_WAIT_SECONDS)

        is_starting = task.is_live and TaskState.PENDING <= task.state < TaskState.RUNNING
        return math.inf if is_starting or task.state.is_failure else 0.0

    def _is_tied(self, service: Service, task: Task) -> bool:
        snapshot, spec = self._snapshot, service.spec
        if spec.mode.is_per_node or is_pinned_to_data(snapshot, service) or has_created_folder(task):
            return True
        # A task that starts first runs until another node has proved to have its folders.
        return bool(written_folders(spec)) and (
            not starts_first(snapshot, service) or is_awaited(snapshot, self._node.id)
        )

    def _fits_elsewhere(self, service: Service) -> bool:
        if service.id not in self._fits:
            constraints = service.spec.task_template.placement.constraints
            nodes = (n for n in self._snapshot.nodes() if accepts_new_tasks(n) and satisfies(n, constraints))
            self._fits[service.id] = any(self._takes(node, service) for node in nodes if node.id != self._node.id)
        return self._fits[service.id]

    def _takes(self, node: Node, service: Service) -> bool:
        """Affinities are not checked. A node's conditions do not count, because the scheduler may tolerate them."""
        revision = self._snapshot.revision(revision_id(service.id, service.spec_version))
        networks = networks_of(self._snapshot, service.spec.task_template)
        self._table.encrypted.update(network.id for network in networks if network.spec.is_encrypted)
        if node.id not in self._table.infos:
            self._table.node_changed(node, self._snapshot)
            self._table.read_cluster_images(self._snapshot)
        reason = "" if revision is None else refusal(self._table.infos[node.id], revision)
        return not reason or reason.startswith(CONDITIONS[0])


def _follows_failure(task: Task, since: float) -> bool:
    last_exit = tracker_of(task).last_exit
    return last_exit is not None and last_exit.state.is_failure and last_exit.created_at >= since
