"""The scheduler's queue of pending tasks: which of them to schedule or retry after each commit (no I/O).

A task that no node could take is not retried on every change, since a task that ends frees capacity on only one node.
Tasks with the same requirements share a queue, and only the first of each queue is retried; if it is placed, the next
ones follow. Tasks that are bound to a node wait for that node, and tasks without an address wait for their network.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import islice
from operator import attrgetter

from pyswarm.common.rules.tasks.slot_health import PAUSED_UPDATES
from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.manager.core.leader.dirty import placement_fields
from pyswarm.manager.core.scheduler.affinity import affinity_filter_for
from pyswarm.manager.core.scheduler.filters import has_same_reasons, refusal
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.scheduler.refusals import requirements_key
from pyswarm.manager.core.scheduler.slot_addresses import addresses_in_use
from pyswarm.manager.core.tasks.prefetch import awaits_scheduler
from pyswarm.manager.core.tasks.replica_count import desired_replicas
from pyswarm.manager.core.tasks.rooms import holds_resources
from pyswarm.manager.core.volumes.locations import follows_volumes
from pyswarm.manager.store.batch import CHANGES_PER_PART
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.kinds import addresses_held
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit
from pyswarm.proto.model.objects import Network, Node, Service, Task, TaskStatus
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.volumes import ManagedVolume, VolumeOperation

_ID_OF = attrgetter("id")
_PENDING = TaskState.PENDING

TaskQueue = dict[str, None]
"""Task ids, in the order in which the tasks started waiting."""


class PendingTasks:
    """The node table and the pending tasks. Those in `to_schedule` are to be scheduled; the others were rejected."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.table = NodeTable(snapshot)
        self._waiting = _by_age(snapshot)
        """The pending tasks as of the last processed commit."""
        self.to_schedule: TaskQueue = dict.fromkeys(self._waiting)
        self._has_partial_services = False
        """Whether every commit that added to `to_schedule` since `take` created only part of a service's tasks."""
        self._queues: defaultdict[object, TaskQueue] = defaultdict(dict)
        """Rejected tasks, by their placement requirements."""
        self._bound: defaultdict[str, TaskQueue] = defaultdict(dict)
        """Tasks that were rejected by the only node that they may run on, by node id."""
        self._address_waits: defaultdict[str, TaskQueue] = defaultdict(dict)
        """Tasks that wait for another to stop using their slot's address, by that address."""
        self._blocked_replacements: TaskQueue = {}
        """The prefetching tasks that fit nowhere. They are tried together, because they may need each other's room."""
        self._reasons: dict[object, TaskStatus] = {}
        """Why the tasks of each queue wait."""
        self._affinity_queues: set[object] = set()
        """The queues whose tasks have affinities."""
        self._has_anti_affinity = False
        """Whether any task has an anti-affinity. If so, services with equal requirements may get different results."""
        self._freed_nodes: set[str] = set()
        """Nodes where tasks or bookings have ended."""
        self._have_nodes_changed = False
        self._may_affect_affinity = False

    @property
    def is_done(self) -> bool:
        """Whether there is nothing to schedule right now."""
        may_have_capacity = self._queues and (self._freed_nodes or self._have_nodes_changed)
        may_meet_affinity = self._may_affect_affinity and self._affinity_queues
        has_woken = self.table.addresses.has_freed_addresses or self.table.writers.has_woken
        return not (self.to_schedule or may_have_capacity or may_meet_affinity or has_woken)

    @property
    def expects_more(self) -> bool:
        """Whether all tasks to schedule are the first ones of large services whose other tasks are being created."""
        return self._has_partial_services and bool(self.to_schedule)

    @property
    def next_retry_at(self) -> float | None:
        """When `retry_due_tasks` next has something to do."""
        return min(self.table.retry_times.values(), default=None)

    def retry_due_tasks(self, *, now: float) -> None:
        for id in [id for id, at in self.table.retry_times.items() if at <= now]:
            del self.table.retry_times[id]
            self.to_schedule[id] = None

    def take(self, limit: int, snapshot: Snapshot) -> list[Task]:
        """Return up to `limit` tasks to schedule, those that have waited longest first."""
        self._has_partial_services = False
        self._retry_queues(snapshot)
        self.to_schedule.update(dict.fromkeys(self.table.addresses.dequeue_ready(snapshot)))
        self.to_schedule.update(self.table.writers.take_woken())
        ids = list(islice(self.to_schedule, limit))
        waiting, booked = self._waiting, self.table.booked
        if self._blocked_replacements and any(id in waiting and waiting[id].is_prefetching for id in ids):
            ids = list(dict.fromkeys(ids) | self._blocked_replacements)
            self._blocked_replacements.clear()
        for id in ids:
            self.to_schedule.pop(id, None)
        return [task for id in ids if (task := waiting.get(id)) is not None and id not in booked]

    def decided(self, tasks: Sequence[Task], changes: Sequence[Change], snapshot: Snapshot) -> None:
        """Record the outcome for `tasks`, which were scheduled on `snapshot`."""
        booked = self.table.booked
        if not self._queues and all(task.id in booked for task in tasks):
            return
        updated = [
            change.object for change in changes if isinstance(change, Update) and isinstance(change.object, Task)
        ]
        placed = {task.id for task in updated if not _is_pending(task)}
        if self._has_anti_affinity is not bool(self.table.anti_affinities):
            self._has_anti_affinity = bool(self.table.anti_affinities)
            self._retry_all()
        statuses = {task.id: task.status for task in updated}
        rejected: list[tuple[object, str]] = []
        for task in tasks:
            # A task that waits for an address has not used the node capacity that it was retried for.
            is_settled = task.id in placed or self.table.addresses.is_queued(task.id)
            if task.is_prefetching and not is_settled:
                self._enqueue(self._blocked_replacements, task.id)
            if task.node_id:
                if not is_settled:
                    self._enqueue(self._bound[task.node_id], task.id)
                continue
            key = self._queue_key(task, snapshot)
            if is_settled:
                self._release(key, 2)
                continue
            rejected.append((key, task.id))
            for address in addresses_in_use(snapshot, task):
                self._enqueue(self._address_waits[address], task.id)
            status = statuses.get(task.id, task.status)
            if not has_same_reasons(self._reasons.get(key, status), status):
                # The rejection reason has changed, so retry the other tasks in the queue too.
                self._release(key, len(self._queues[key]))
            self._reasons[key] = status
        for key, id in rejected:
            self._enqueue(self._queues[key], id)

    def _enqueue(self, queue: TaskQueue, task_id: str) -> None:
        """Tasks that stop waiting stay in their queue until it is retried, which may be never, so drop them here."""
        if len(queue) > 2 * len(self._waiting):
            for id in queue.keys() - self._waiting.keys():
                del queue[id]
        queue[task_id] = None

    def requeue(self, changes: Iterable[Change]) -> None:
        """Roll back decisions that were not written, and schedule their tasks again."""
        tasks = [change.object for change in changes if isinstance(change, Update) and isinstance(change.object, Task)]
        self.table.roll_back(tasks)
        for task in tasks:
            self.to_schedule[task.id] = None
            if task.state is TaskState.ASSIGNED:
                # The task may be gone by now, and others may have been rejected because of its booking.
                self._on_capacity_freed(task.node_id)

    def apply_commit(self, commit: Commit) -> None:
        queued = len(self.to_schedule)
        self._apply(commit)
        for node_id in sorted(self.table.rooms.freed_node_ids):
            self._on_capacity_freed(node_id)
        self.table.rooms.freed_node_ids.clear()
        if len(self.to_schedule) > queued:
            were_all_partial = self._has_partial_services or not queued
            self._has_partial_services = were_all_partial and _creates_part_of_service(commit)
        if self._have_nodes_changed and self.table.impaired:
            # Whether a node with a condition takes tasks depends on the conditions of the other nodes.
            for node_id in sorted(self._bound.keys() & self.table.impaired):
                self._retry_bound(node_id)

    def _apply(self, commit: Commit) -> None:
        for event in commit.events:
            is_deleted = event.action == "delete"
            subject, old = event.object, event.old
            if isinstance(subject, Task) and not is_deleted and self.table.confirm(subject, commit.snapshot):
                # The common case: one of our decisions was written.
                self._waiting.pop(subject.id, None)
                self._may_affect_affinity = True  # another task may have an affinity for it
            elif isinstance(subject, Task):
                before = old if isinstance(old, Task) else None
                self._on_task_changed(before, None if is_deleted else subject, subject.id, commit.snapshot)
            elif isinstance(subject, Node) and is_deleted:
                self.table.node_removed(subject.id)
                self._retry_bound(subject.id)
                self._have_nodes_changed = True
            elif isinstance(subject, Node) and not (isinstance(old, Node) and _is_same_for_placement(old, subject)):
                self.table.node_changed(subject, commit.snapshot)
                self._retry_bound(subject.id)
                self._have_nodes_changed = True
            elif not isinstance(subject, Node):
                self.table.other_changed(event)
                if isinstance(subject, Service) and isinstance(old, Service):
                    self._on_service_changed(old, subject)
                elif isinstance(subject, Network) and isinstance(old, Network) and old.spec != subject.spec:
                    self.to_schedule.update(
                        dict.fromkeys(self._waiting)
                    )  # its tasks may no longer need encryption support
                elif isinstance(subject, ManagedVolume | VolumeOperation):
                    self._retry_tasks_with_data(commit.snapshot)

    def _retry_tasks_with_data(self, snapshot: Snapshot) -> None:
        """A move or a restore decides whether tasks with volumes may start, and where."""
        has_data: dict[str, bool] = {}
        for id, task in self._waiting.items():
            if task.revision_id not in has_data:
                revision = snapshot.revision_of(task)
                has_data[task.revision_id] = revision is not None and follows_volumes(revision.task_template)
            if has_data[task.revision_id]:
                self.to_schedule[id] = None

    def _on_service_changed(self, old: Service, new: Service) -> None:
        self._may_affect_affinity |= old.spec.labels != new.spec.labels
        is_resumed = old.update_status.state in PAUSED_UPDATES and new.update_status.state.is_in_progress
        if _failover_rules(old) != _failover_rules(new) or is_resumed:
            self.to_schedule.update({id: None for id, task in self._waiting.items() if task.service_id == new.id})

    def _on_task_changed(self, old: Task | None, new: Task | None, id: str, snapshot: Snapshot) -> None:
        self.table.task_changed(old, new, snapshot)
        if new is None or not _is_pending(new):
            self._waiting.pop(id, None)
        else:
            if id not in self._waiting or (old is not None and _needs_new_decision(old, new)):
                self.to_schedule[id] = None
            self._waiting[id] = new
        if (new is None or not holds_resources(new)) and old is not None and holds_resources(old):
            self._on_capacity_freed(old.node_id)
        if old is not None and old.identity is not None and addresses_held(old) and not (new and addresses_held(new)):
            self._retry_address_waits(old.addresses)

    def _retry_address_waits(self, addresses: Sequence[str]) -> None:
        for address in addresses:
            self.to_schedule.update(self._address_waits.pop(address, {}))

    def _on_capacity_freed(self, node_id: str) -> None:
        self._freed_nodes.add(node_id)
        self._retry_bound(node_id)

    def _retry_bound(self, node_id: str) -> None:
        self.to_schedule.update(self._bound.pop(node_id, {}))

    def _queue_key(self, task: Task, snapshot: Snapshot) -> object:
        revision = snapshot.revision_of(task)
        if revision is None:
            return task.revision_id
        has_data = follows_volumes(revision.task_template) or self.table.writers.is_waiting(task.id)
        has_data = has_data or task.id in self.table.retry_times
        has_data = has_data or task.prefetch is not None or task.booking is not None or task.identity is not None
        # Each slot waits for its own address, or for the node that has its own data, images or room.
        own_key = (task.revision_id, task.slot) if has_data else task.revision_id
        if revision.task_template.placement.affinities:
            self._affinity_queues.add(own_key)
        elif not self._has_anti_affinity and not has_data:
            return requirements_key(revision, self.table)
        return own_key

    def _retry_queues(self, snapshot: Snapshot) -> None:
        """Retry the first task of each queue, if something has happened that may let it be placed."""
        if self._have_nodes_changed:
            # Also to update the message if the nodes now reject the tasks for another reason.
            keys = list(self._queues)
        else:
            keys = [key for key in self._queues if self._freed_nodes and self._has_capacity_for(key, snapshot)]
            keys += self._affinity_queues if self._may_affect_affinity else ()
        self._have_nodes_changed = self._may_affect_affinity = False
        self._freed_nodes.clear()
        for key in keys:
            self._release(key, 1)

    def _has_capacity_for(self, key: object, snapshot: Snapshot) -> bool:
        """Whether one of the nodes with freed capacity accepts the first task of a queue."""
        queue = self._queues[key]
        while queue and (first := next(iter(queue))) not in self._waiting:
            del queue[first]
        revision = snapshot.revision_of(self._waiting[first]) if queue else None
        if revision is None or _own_node_id(snapshot, self._waiting[first]) in self._freed_nodes:
            return True
        affinity_filter, infos = affinity_filter_for(snapshot, revision, self.table), self.table.infos
        is_bound_to_node = follows_volumes(revision.task_template)
        freed = (infos[id] for id in self._freed_nodes if id in infos)
        return any(not refusal(info, revision, affinity_filter, is_bound_to_node=is_bound_to_node) for info in freed)

    def _retry_all(self) -> None:
        for queue in self._queues.values():
            self.to_schedule.update(queue)
        self._queues.clear()
        self._reasons.clear()
        self._affinity_queues.clear()

    def _release(self, key: object, count: int) -> None:
        """Move up to `count` tasks from a queue to `to_schedule`."""
        queue = self._queues.get(key)
        if queue is None:
            self._affinity_queues.discard(key)
            return
        while queue and count > 0:
            id = next(iter(queue))
            del queue[id]
            if id in self._waiting:
                self.to_schedule[id] = None
                count -= 1
        if not queue:
            del self._queues[key]
            self._reasons.pop(key, None)
            self._affinity_queues.discard(key)


def _by_age(snapshot: Snapshot) -> dict[str, Task]:
    """Return the pending tasks by id, ordered by version (oldest first) and then by id.

    Tasks of one Raft entry are adjacent in memory, which helps a new leader that has many to schedule.
    """
    by_version: defaultdict[int, list[Task]] = defaultdict(list)
    for task in snapshot.tasks_unordered():
        if _is_pending(task):
            by_version[task.version].append(task)
    return {task.id: task for version in sorted(by_version) for task in sorted(by_version[version], key=_ID_OF)}


def _creates_part_of_service(commit: Commit) -> bool:
    """Whether the commit is a full part of a plan that creates tasks, and their service still lacks some."""
    last = commit.events[-1]
    if len(commit.events) < CHANGES_PER_PART or last.action != "create" or not isinstance(last.object, Task):
        return False
    snapshot = commit.snapshot
    service = snapshot.service(last.object.service_id)
    return service is not None and snapshot.count_of_service(service.id) < desired_replicas(snapshot, service)


def _failover_rules(service: Service) -> tuple[bool, bool]:
    """These change without a new revision, and decide whether the service's tasks wait."""
    return always_fails_over(service.spec), service.keeps.is_sole_writer


def _is_pending(task: Task) -> bool:
    return task.status.state is _PENDING and task.is_wanted and (task.prefetch is None or awaits_scheduler(task))


def _own_node_id(snapshot: Snapshot, task: Task) -> str:
    """Return the node on which a task has more room than others: that of its booking, or of its predecessor."""
    if task.booking is not None:
        return task.booking.node_id
    predecessor = None if task.prefetch is None else snapshot.task(task.prefetch.predecessor_id)
    return "" if predecessor is None else predecessor.node_id


def _needs_new_decision(old: Task, new: Task) -> bool:
    """A task waits for the node that has its images only while its desired state is READY."""
    may_start = new.prefetch is not None and old.desired_state is not new.desired_state
    return may_start or (old.spec_version, old.prefetch, old.booking) != (new.spec_version, new.prefetch, new.booking)


def _is_same_for_placement(old: Node, new: Node) -> bool:
    """Whether a change of a node is irrelevant to the scheduler."""
    return (old.number, old.inventory) == (new.number, new.inventory) and placement_fields(old) == placement_fields(new)
