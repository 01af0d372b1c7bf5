"""The scheduler's entry point: choose a node for every pending task (pure except for the `NodeTable`).

Tasks of one service revision are placed as a group (group_placement.py). This module orders the groups, and turns the
results into changes: a placed task gets its addresses and generic resources with its node, and any other gets the
reason why it waits. A task that prefetches only gets a node for its pull (prefetch.py).
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.manager.core.scheduler.affinity import affinity_filter_for
from pyswarm.manager.core.scheduler.filters import CONDITIONS, condition_type, has_same_reasons, refusal
from pyswarm.manager.core.scheduler.group import PlacementGroup
from pyswarm.manager.core.scheduler.group_placement import place_batch, place_group, place_group_with_addresses
from pyswarm.manager.core.scheduler.least_loaded import place_fast_path
from pyswarm.manager.core.scheduler.mounts.destination import awaited_volume_nodes_of
from pyswarm.manager.core.scheduler.mounts.node_claims import depends_on_hostname
from pyswarm.manager.core.scheduler.mounts.placement import scheduling_order
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.scheduler.prefetch import choose_prefetch_nodes
from pyswarm.manager.core.scheduler.refusals import Refusals
from pyswarm.manager.core.tasks.network_support import addressed_network_ids
from pyswarm.manager.core.tasks.placement import satisfies
from pyswarm.manager.core.tasks.prefetch import awaits_scheduler
from pyswarm.manager.core.tasks.transitions import Actor, may_change, observe
from pyswarm.manager.core.volumes.inventories import has_unreported_nodes
from pyswarm.manager.store.changes import Change, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.attempts import Booking
from pyswarm.proto.model.objects import Revision, Task, TaskStatus, revision_id
from pyswarm.proto.model.reasons import Why, structured
from pyswarm.proto.model.spec import mounts_of, reservations_of
from pyswarm.proto.model.states import TaskState

_TasksByRevision = Mapping[str, list[Task]]
"""Keyed by revision id."""


def schedule(snapshot: Snapshot, waiting: Iterable[Task], *, now: float, table: NodeTable | None = None) -> Plan:
    """Assign the `waiting` tasks (PENDING and wanted) to nodes. Those that fit nowhere get the reason in their status.

    Decisions are booked in `table`, which is built from `snapshot` if it is not given. The changes are stamped with
    `now`, as a writer would.
    """
    to_place, to_prefetch = _group_by_revision(waiting)
    if not to_place and not to_prefetch:
        return Plan()

    if table is None:
        table = NodeTable(snapshot)
    table.read_cluster_images(snapshot)
    table.penalties.expire(now)
    table.booked_node_ids.clear()

    scheduling_round = _Round(snapshot, table, now)
    for revision, tasks in _in_scheduling_order(snapshot, to_place):
        scheduling_round.place(revision, tasks)
    changes = scheduling_round.changes

    if to_prefetch:
        groups = list(_in_scheduling_order(snapshot, to_prefetch))
        for task in choose_prefetch_nodes(snapshot, groups, table, place_batch, now):
            changes.append(Update(replace(task, updated_at=now)))

    task_count = sum(map(len, to_place.values()))
    return Plan(tuple(changes), why=f"placing {task_count} tasks")


def place_one(
    snapshot: Snapshot,
    task: Task,
    revision: Revision,
    table: NodeTable,
    *,
    now: float,
    own_pool_nodes: int | None = None,
) -> str:
    """Return the node that one task would get, "" for none, and book the decision.

    A caller that places many tasks of a service one by one lowers `own_pool_nodes`, so that the service gets its own
    pool sooner.
    """
    group = PlacementGroup(snapshot, revision, table, now, affinity_filter_for(snapshot, revision, table))
    ((_, node_id, _),) = place_group([task], group, Refusals(table), own_pool_nodes=own_pool_nodes)
    return node_id


def _group_by_revision(waiting: Iterable[Task]) -> tuple[_TasksByRevision, _TasksByRevision]:
    """Return the tasks that need a node to run on, and those that so far need only a node for their pull."""
    to_place: defaultdict[str, list[Task]] = defaultdict(list)
    to_prefetch: defaultdict[str, list[Task]] = defaultdict(list)
    pending = TaskState.PENDING
    for task in waiting:
        if task.status.state is not pending or not task.is_wanted:
            continue
        if task.prefetch is None or not task.is_prefetching:
            to_place[revision_id(task.service_id, task.spec_version)].append(task)
        elif awaits_scheduler(task):
            to_prefetch[task.revision_id].append(task)
    return to_place, to_prefetch


def _in_scheduling_order(snapshot: Snapshot, groups: _TasksByRevision) -> Iterator[tuple[Revision, list[Task]]]:
    """Yield each revision with its tasks, in scheduling order.

    Higher priorities come first, and within a priority, tasks that are bound to a node or have data on one.
    """
    by_order: defaultdict[tuple[int, int], list[tuple[Revision, list[Task]]]] = defaultdict(list)
    for id in sorted(groups):
        revision = snapshot.revision(id)
        if revision is None:
            continue  # the service and its tasks are being removed

        tasks = groups[id]
        template = revision.task_template
        if mounts_of(template):
            order = scheduling_order(snapshot, revision, tasks[0])
        elif tasks[0].node_id:
            order = 0
        else:
            order = 1
        by_order[-template.placement.priority, order].append((revision, tasks))

    for key in sorted(by_order):
        yield from by_order[key]


class _AssignmentNeeds(Struct, frozen=True):
    """What the tasks of one revision need besides a node. It is computed once for all of them."""

    network_ids: tuple[str, ...]
    """The networks on which each task gets an address."""
    has_generic_resources: bool
    pins_hostname: bool
    may_wait_for_volumes: bool


def _assignment_needs(snapshot: Snapshot, revision: Revision) -> _AssignmentNeeds:
    template = revision.task_template
    return _AssignmentNeeds(
        network_ids=addressed_network_ids(template.networks) if template.networks else (),
        has_generic_resources=bool(reservations_of(template).generic),
        pins_hostname=depends_on_hostname(template),
        may_wait_for_volumes=bool(mounts_of(template) and snapshot.count("volume")),
    )


class _Round:
    """One call of `schedule`: places group after group, and collects the `changes` of their tasks."""

    def __init__(self, snapshot: Snapshot, table: NodeTable, now: float) -> None:
        assert may_change(TaskState.PENDING, TaskState.ASSIGNED, Actor.SCHEDULER), "every task makes this transition"
        self.changes: list[Change] = []
        self._snapshot = snapshot
        self._table = table
        self._now = now
        self._refusals = Refusals(table)
        self._has_unreported_nodes = has_unreported_nodes(snapshot)

        # Thousands of tasks share these status objects, to save memory and time.
        self._assigned_status = TaskStatus(state=TaskState.ASSIGNED, timestamp=now, message="assigned to a node")
        self._waiting_status = TaskStatus(TaskState.PENDING, now, "waiting for a node")
        self._waiting_reason: Why | None = None
        """The reason that `_waiting_status` states: that of the last task that got no node."""

    def place(self, revision: Revision, tasks: list[Task]) -> None:
        """Place the pending tasks of one revision."""
        task = tasks[0]
        prefers_a_node = task.prefetch or task.keeps_files or (task.earlier and task.earlier.files_node_id)
        if len(tasks) == 1 and not prefers_a_node and not self._has_unreported_nodes:
            node_id = place_fast_path(task, revision, self._table)
            if node_id:
                assigned = replace(task, updated_at=self._now, status=self._assigned_status, node_id=node_id)
                self.changes.append(Update(assigned))
                return

        self._place_as_group(revision, tasks)

    def _place_as_group(self, revision: Revision, tasks: list[Task]) -> None:
        tasks.sort(key=lambda task: (task.slot, task.node_id, task.id))
        affinity_filter = affinity_filter_for(self._snapshot, revision, self._table)
        group = PlacementGroup(self._snapshot, revision, self._table, self._now, affinity_filter)
        needs = _assignment_needs(self._snapshot, revision)

        place = place_group_with_addresses if needs.network_ids else place_group
        for task, node_id, reason in place(tasks, group, self._refusals):
            if node_id:
                self._assign(task, node_id, needs)
            else:
                self._keep_waiting(task, reason, group)

    def _assign(self, task: Task, node_id: str, needs: _AssignmentNeeds) -> None:
        table = self._table
        assigned = replace(task, updated_at=self._now, status=self._assigned_status, node_id=node_id, booking=None)

        if task.status.node_condition or needs.may_wait_for_volumes:
            # An update's progress deadline excludes the time that the task waited for its node to recover, or for a
            # volume operation. tasks/task_data.py reads `start_after` as the time of the placement.
            assigned = replace(assigned, start_after=max(self._now, task.start_after))
        if needs.pins_hostname:
            assigned = replace(assigned, node_hostname=table.infos[node_id].node.description.hostname)
        if needs.has_generic_resources:
            assigned = replace(assigned, assigned_generic=table.generic_for(task))
        if needs.network_ids:
            assigned = replace(assigned, addresses=table.addresses.allocate(task, needs.network_ids))

        self.changes.append(Update(assigned))

    def _keep_waiting(self, task: Task, reason: Why, group: PlacementGroup) -> None:
        """Write the task only if its reason has changed, or if it loses its booking."""
        if reason is not self._waiting_reason:
            self._waiting_reason = reason
            stored_reason = structured(reason)
            self._waiting_status = replace(self._waiting_status, err=str(reason), reason=stored_reason)

        loses_booking = task.booking is not None and _is_ruled_out(task, task.booking, group)
        if not loses_booking and has_same_reasons(task.status, self._waiting_status):
            return

        status = replace(self._waiting_status, node_condition=_awaited_condition(task, group.revision, self._table))
        waiting = observe(task, status, by=Actor.SCHEDULER)
        booking = None if loses_booking else task.booking
        self.changes.append(Update(replace(waiting, updated_at=self._now, booking=booking)))


def _is_ruled_out(task: Task, booking: Booking, group: PlacementGroup) -> bool:
    """Whether a waiting task cannot go to the node that it has booked, because of its constraints or its data."""
    snapshot = group.snapshot
    node = snapshot.node(booking.node_id)
    if node is None or not satisfies(node, group.revision.task_template.placement.constraints):
        return True

    data_nodes = awaited_volume_nodes_of(snapshot, task, group.table.writers.locations(snapshot))
    return bool(data_nodes) and all(data_node.node_id != node.id for data_node in data_nodes)


def _awaited_condition(task: Task, revision: Revision, table: NodeTable) -> str:
    """Return the type of the condition, if any, that keeps a task off the one node that it is bound to."""
    info = table.infos.get(task.node_id) if task.node_id in table.impaired else None
    if info is None:
        return ""
    is_blocked = refusal(info, revision, is_bound_to_node=True).startswith(CONDITIONS[0])
    return condition_type(info, revision) if is_blocked else ""
