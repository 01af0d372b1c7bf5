"""The scheduler's node table: free capacity, tasks by service, host ports and recent failures of all nodes.

It is built from one snapshot and updated from store events, so that a decision never iterates over all tasks. `book`
counts a placement before it is written to the store, because the filters of the next decision must see it. It is
confirmed when its event comes back from the store, or rolled back if its write failed. The table is mutable and owned
by the scheduler's caller. It reads no clock.
"""

import heapq
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from operator import attrgetter

from msgspec import Struct

from pyswarm.common.rules.node_support.agent_features import required_features
from pyswarm.common.specs.privileges import task_privileges
from pyswarm.manager.core.allocator.addresses import AddressTable
from pyswarm.manager.core.scheduler.anti_affinity import AntiAffinityIndex
from pyswarm.manager.core.scheduler.filters import lowest_severity
from pyswarm.manager.core.scheduler.generic_resources import GenericResourcePool
from pyswarm.manager.core.scheduler.kept_rooms import KeptRooms
from pyswarm.manager.core.scheduler.mounts.writers import WriterTable
from pyswarm.manager.core.scheduler.node_index import NodeIndex
from pyswarm.manager.core.scheduler.node_info import NodeInfo, anti_affinities_of, capacity_of
from pyswarm.manager.core.scheduler.penalties import Penalties
from pyswarm.manager.core.scheduler.pool import Pool, PreferenceTree
from pyswarm.manager.core.scheduler.service_selector import ServiceSelector
from pyswarm.manager.core.tasks.conditions import blocking_types
from pyswarm.manager.core.tasks.network_support import network_requirement
from pyswarm.manager.core.tasks.node_failures import failure_of
from pyswarm.manager.core.tasks.node_support import cluster_image_ids, engine_requirements
from pyswarm.manager.core.tasks.rooms import holds_resources, room_of
from pyswarm.manager.store.kinds import YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.attempts import NodeFailure
from pyswarm.proto.model.conditions import Severity
from pyswarm.proto.model.objects import Network, Node, Revision, Task
from pyswarm.proto.model.resources import GenericResource
from pyswarm.proto.model.spec import mounts_of, reservations_of
from pyswarm.proto.model.states import TaskState

_ACTIVE_TOTAL = attrgetter("active_total")

POOL_CACHE_SIZE = 32
"""How many pools are cached across task changes. Each must be updated whenever a node's load drops."""


class _Placement(Struct, frozen=True, gc=False):
    node_id: str
    revision: Revision
    units: tuple[GenericResource, ...]


BinpackEntry = tuple[float, int, str]
"""(negated fullness, negated task count, node id), so that the fullest node sorts first."""


class NodeTable:
    """Every node's `NodeInfo`, where each service runs, and which addresses tasks get next."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.infos: dict[str, NodeInfo] = {}
        self.nodes_of_service: dict[str, set[str] | frozenset[str]] = {}
        """The nodes that hold tasks of each service. For that service, all other nodes differ only in load.

        Services on a single node share its `NodeInfo.own_id_set`, because a set for each would take 216 bytes.
        """
        self.rooms = KeptRooms()
        self.penalties = Penalties()
        self.impaired: set[str] = set()
        """Ids of the nodes with a condition that keeps tasks away."""
        self._tolerated: dict[object, Severity] = {}
        self.anti_affinities = AntiAffinityIndex()
        self.selector = ServiceSelector()
        self.addresses = AddressTable()
        self.writers = WriterTable()
        self.retry_times: dict[str, float] = {}
        """By task id, when a wait ends without any event."""
        self.encrypted = set(snapshot.ids_by(Network, "encrypted", YES))
        """Ids of the encrypted networks."""
        self._engine_nodes: set[str] = set()
        self._cluster_images: set[str] = set()
        """Kept up to date only while there are Engine nodes."""
        self.booked_node_ids: list[str] = []
        """Ids of the nodes on which tasks were booked since this was last cleared (refusals.py)."""
        self._index: NodeIndex | None = None
        self._booked: dict[str, _Placement] = {}
        """Placements that the store has not confirmed yet, by task id."""
        self._pools: dict[object, Pool] = {}
        self._branches: dict[object, PreferenceTree] = {}
        self._packed: dict[object, list[BinpackEntry]] = {}
        self._packed_filters: dict[object, Callable[[NodeInfo], bool]] = {}
        """The predicate that selects the nodes of each heap in `_packed`."""
        for node in snapshot.nodes():
            self._read_node(node, snapshot)
        self._read_slots(snapshot)
        self.read_cluster_images(snapshot)

    @property
    def index(self) -> NodeIndex:
        """The index of nodes by the attributes that constraints test."""
        if self._index is None:
            self._index = NodeIndex(info.node for info in self.infos.values())
        return self._index

    def requirements_of(self, revision: Revision) -> Hashable:
        """Return what a revision's networks, privileges and features require of a node: part of every pool's key."""
        template = revision.task_template
        networks = template.networks and network_requirement(template.networks, self.encrypted)
        features = required_features(revision)
        if self._engine_nodes:
            features += engine_requirements(revision, self._cluster_images)
        return networks, task_privileges(template), features

    def read_cluster_images(self, snapshot: Snapshot) -> None:
        """Call this before placing tasks: the table gets no events about images."""
        if self._engine_nodes:
            self._cluster_images.clear()
            self._cluster_images.update(cluster_image_ids(snapshot))

    def tolerated(self, revision: Revision) -> Severity:
        """Return the severity of node conditions that a revision's tasks must tolerate."""
        placement = revision.task_template.placement
        key = (placement.constraints, placement.platforms, self.requirements_of(revision))
        severity = self._tolerated.get(key)
        if severity is None:
            node_ids = self.index.candidates(placement.constraints) if placement.constraints else None
            infos = self.infos.values() if node_ids is None else map(self.infos.__getitem__, node_ids)
            severity = self._tolerated[key] = lowest_severity(infos, revision)
        return severity

    # -- store events

    def other_changed(self, event: Event) -> None:
        """Apply a change of a network, a service, an attachment or a data location."""
        self.addresses.other_changed(event)
        self.writers.service_changed(event)
        self.writers.location_changed(event)
        if isinstance(network := event.object, Network):
            if event.action == "delete" or not network.spec.is_encrypted:
                self.encrypted.discard(network.id)
            else:
                self.encrypted.add(network.id)

    def node_changed(self, node: Node, snapshot: Snapshot) -> None:
        """Apply a new or changed node; `snapshot` is the state after the change."""
        self._forget_node(node.id)
        self._read_node(node, snapshot)
        self.writers.wake_all()
        for placement in self._booked.values():
            if placement.node_id == node.id:
                self._take(self.infos[node.id], placement.revision, placement.units)
        self._forget_pools()

    def node_removed(self, node_id: str) -> None:
        self._forget_node(node_id)
        self.penalties.forget_node(node_id)
        self._booked = {
            task_id: placement for task_id, placement in self._booked.items() if placement.node_id != node_id
        }
        self._forget_pools()

    def task_changed(self, old: Task | None, new: Task | None, snapshot: Snapshot) -> None:
        """Apply a change of a task. `old` is None for a creation, `new` for a deletion."""
        if new is not None and new.id in self._booked and self.confirm(new, snapshot):
            return  # the scheduler's own placement, which `book` has counted

        self.addresses.task_changed(old, new)
        task = new or old
        if task is not None:
            self.rooms.task_changed(task, snapshot, is_deleted=new is None)
            if self.writers:
                self.writers.task_changed(task, is_deleted=new is None)

        if self.penalties.revisions and new is not None and _has_just_started(old, new):
            self.penalties.record_start(new)

        counted = old if old is not None and holds_resources(old) else None
        to_count = new if new is not None and holds_resources(new) else None
        if counted is not None and to_count is not None and _counts_the_same(counted, to_count):
            return  # most events only report a task's progress on its node
        self._recount(counted, to_count, snapshot)

        if new is not None and (failure := _new_failure(old, new)):
            self.penalties.record_failure(new, failure, snapshot)

    def _recount(self, counted: Task | None, to_count: Task | None, snapshot: Snapshot) -> None:
        """Replace one version of a task with the next in the nodes' counts. None is a version that holds nothing."""
        if len(self._pools) + len(self._branches) > POOL_CACHE_SIZE:
            self._pools.clear()
            self._branches.clear()
        self._forget_packed()

        # `confirm` has found that the stored task differs from its placement, so the stored one counts instead.
        placement = None if to_count is None else self._booked.pop(to_count.id, None)
        if placement is not None:
            self._release(placement.node_id, placement.revision, placement.units)

        if counted is not None:
            self._unbook(counted, snapshot)
        if to_count is not None:
            self._book(to_count, snapshot)

    def confirm(self, task: Task, snapshot: Snapshot) -> bool:
        """Confirm a task's placement if the stored task matches it, and return whether it did. Counts do not change."""
        placement = self._booked.get(task.id)
        if placement is None or placement.node_id != task.node_id or not (holds_resources(task) and task.is_wanted):
            return False
        del self._booked[task.id]
        if self.rooms.slots:
            self.rooms.task_changed(task, snapshot)
        if task.addresses:
            self.addresses.task_changed(None, task)
        return True

    # -- the scheduler's decisions

    def book(self, task: Task, info: NodeInfo, revision: Revision) -> None:
        """Count a task on a node before that is written to the store."""
        units: tuple[GenericResource, ...] = ()
        if info.generic is not None and (requested := reservations_of(revision.task_template).generic):
            units = info.generic.choose(requested)
        self._booked[task.id] = _Placement(info.node.id, revision, units)
        self._take(info, revision, units)
        self.booked_node_ids.append(info.node.id)
        if self.rooms.slots:
            self.rooms.task_placed(task, info.node.id, room_of(revision))
        if mounts_of(revision.task_template):
            self.writers.book(task, info.node, revision)
        if self._packed:
            self._push_packed(info)

    @property
    def booked(self) -> Collection[str]:
        """The ids of the tasks that were placed and that the store has not confirmed yet."""
        return self._booked

    def generic_for(self, task: Task) -> tuple[GenericResource, ...]:
        """Return which generic resources a booked task gets."""
        return self._booked[task.id].units

    def roll_back(self, tasks: Iterable[Task]) -> None:
        """Roll back the placements of tasks whose placement was not written."""
        for task in tasks:
            self.addresses.release_unwritten(task)
            placement = self._booked.pop(task.id, None)
            if placement is not None:
                self.writers.release(task.id)
                self.rooms.roll_back(task, placement.node_id)
                self._forget_packed()
                self._release(placement.node_id, placement.revision, placement.units)

    def claiming_rooms(self, tasks: Iterable[Task]) -> AbstractContextManager[None]:
        """Let the filters accept the room that is kept for these tasks' slots, and for no other slot."""
        infos = self.infos
        return self.rooms.claiming(tasks, lambda id, name: infos[id].free_amount(name) if id in infos else 0)

    def take_off_node(self, task: Task, revision: Revision) -> None:
        """Temporarily remove a stored task from its node, for a what-if check; `put_back` undoes it."""
        self._release(task.node_id, revision, task.assigned_generic)
        self._push_packed(self.infos[task.node_id])

    def put_back(self, task: Task, revision: Revision) -> None:
        info = self.infos[task.node_id]
        self._take(info, revision, task.assigned_generic)
        self._push_packed(info)

    @contextmanager
    def assume_ended(self, task: Task, revision: Revision) -> Iterator[None]:
        """Free the capacity and the mounts of an active task for the duration of a what-if check."""
        self.take_off_node(task, revision)
        try:
            with self.writers.without(task.id):
                yield
        finally:
            self.put_back(task, revision)

    @contextmanager
    def assume_stopping(self, task: Task, revision: Revision) -> Iterator[None]:
        """Like `assume_ended`, but the task keeps what it holds, and only spreading ignores it."""
        self.take_off_node(task, revision)
        self._take(self.infos[task.node_id], revision, task.assigned_generic, is_active=False)
        self._forget_packed()
        try:
            yield
        finally:
            self._release(task.node_id, revision, task.assigned_generic, is_active=False)
            self.put_back(task, revision)

    def cached_pool(self, key: object) -> Pool | None:
        """Return the pool that all services with this key share, if `pool` has built it."""
        return self._pools.get((key, ""))

    def pool(
        self,
        key: object,
        admits: Callable[[NodeInfo], bool],
        service_id: str = "",
        *,
        among: Collection[str] | None = None,
    ) -> Pool:
        """Return the nodes that `admits` accepts, ordered by task count; `key` identifies the predicate.

        With `service_id`, nodes are ordered by that service's tasks first. `among` limits the nodes that are checked.
        The pool is cached until a node changes; task changes do not invalidate it.
        """
        pool = self._pools.get((key, service_id))
        if pool is None:
            count = partial(_service_load, service_id) if service_id else _ACTIVE_TOTAL
            infos = self.infos if among is None else {id: self.infos[id] for id in among}
            pool = Pool(self.infos, [id for id, info in infos.items() if admits(info)], count)
            self._pools[key, service_id] = pool
        return pool

    def branches(
        self, key: object, admits: Callable[[NodeInfo], bool], branch_of: Callable[[NodeInfo], tuple[str, ...]]
    ) -> PreferenceTree:
        """Return the nodes that `admits` accepts, in one pool per label branch. Cached like `pool`."""
        cached = self._branches.get(key)
        if cached is None:
            branches: defaultdict[tuple[str, ...], list[str]] = defaultdict(list)
            for id, info in self.infos.items():
                if admits(info):
                    branches[branch_of(info)].append(id)
            cached = self._branches[key] = PreferenceTree(self.infos, branches, _ACTIVE_TOTAL)
        return cached

    def packed(self, key: object, admits: Callable[[NodeInfo], bool]) -> list[BinpackEntry]:
        """Return a heap of the nodes that `admits` accepts, fullest first. Cached while only placements change.

        A placement pushes a new entry for its node; stale entries are ignored (`is_current`).
        """
        heap = self._packed.get(key)
        if heap is None:
            heap = [_packed(info) for info in self.infos.values() if admits(info)]
            heapq.heapify(heap)
            self._packed[key] = heap
            self._packed_filters[key] = admits
        return heap

    def is_current(self, entry: BinpackEntry) -> bool:
        return entry == _packed(self.infos[entry[2]])

    def ranks_by_load_only(self, revision: Revision) -> bool:
        """Whether nodes differ only in load for a revision, as is usual when its first task is placed."""
        is_new = revision.service_id not in self.nodes_of_service
        return is_new and not self.penalties.revisions and revision.id not in self.penalties.failure_times

    def distinct_nodes(self, revision: Revision, now: float) -> set[str]:
        """Return the nodes to rank individually for a revision: those where its service runs or it has failed."""
        if self.ranks_by_load_only(revision):
            return set()
        return {*self.nodes_of_service.get(revision.service_id, ()), *self.failing_nodes(revision.id, now)}

    def failing_nodes(self, revision_id: str, now: float) -> list[str]:
        """Return the nodes where this version of a service failed too often lately, or that are penalized for it."""
        if not self.penalties.failure_times:
            return []
        return [id for id in self.penalties.penalized_nodes(revision_id, now) if id in self.infos]

    # -- internals

    def _read_node(self, node: Node, snapshot: Snapshot) -> None:
        capacity = capacity_of(node)
        units = GenericResourcePool(capacity.generic) if capacity.generic else None
        self.infos[node.id] = NodeInfo(
            node, capacity, generic=units, encrypted=self.encrypted, penalties=self.penalties, rooms=self.rooms
        )
        if node.description.runtime:
            self._engine_nodes.add(node.id)
            self.infos[node.id].cluster_images = self._cluster_images
        if blocking_types(node):
            self.impaired.add(node.id)
            self.infos[node.id].tolerated = self.tolerated
        for task in snapshot.tasks_of_node(node.id):
            if holds_resources(task):
                self._book(task, snapshot)

    def _read_slots(self, snapshot: Snapshot) -> None:
        """Read the bookings and the failures, which tasks without a node have too."""
        running = TaskState.RUNNING
        failed_service_ids: set[str] = set()
        for task in snapshot.tasks_unordered():
            if task.booking is not None or task.node_failures or task.status.state > running:
                self.rooms.task_changed(task, snapshot)
                if task.node_failures or task.state.is_failure:
                    failed_service_ids.add(task.service_id)
        self.penalties.replay(snapshot, failed_service_ids)

    def _forget_node(self, node_id: str) -> None:
        self.impaired.discard(node_id)
        self._engine_nodes.discard(node_id)
        info = self.infos.pop(node_id, None)
        if info is None:
            return
        for service_id in info.tasks_of_service:
            self._remove_node_of(service_id, node_id)
        for affinity in info.anti_affinities:
            self.anti_affinities.remove(info.node, affinity)

    def _push_packed(self, info: NodeInfo) -> None:
        """Add an entry for a node to every heap of `packed` that accepts it."""
        for key, heap in self._packed.items():
            if self._packed_filters[key](info):
                heapq.heappush(heap, _packed(info))

    def _forget_pools(self) -> None:
        self._index = None
        self._tolerated.clear()
        self._pools.clear()
        self._branches.clear()
        self._forget_packed()

    def _forget_packed(self) -> None:
        self._packed.clear()
        self._packed_filters.clear()

    def _book(self, task: Task, snapshot: Snapshot) -> None:
        revision = snapshot.revision_of(task)
        # A task outlives its revision only when its node is long gone.
        info = self.infos.get(task.node_id)
        if revision is not None and info is not None:
            self._take(info, revision, task.assigned_generic, is_active=task.is_wanted)
            if mounts_of(revision.task_template):
                self.writers.add(task, revision, snapshot)

    def _unbook(self, task: Task, snapshot: Snapshot) -> None:
        revision = snapshot.revision_of(task)
        if revision is not None:
            self._release(task.node_id, revision, task.assigned_generic, is_active=task.is_wanted)
        elif (info := self.infos.get(task.node_id)) is not None:
            # The revision was deleted in the same entry, so recount the node's tasks.
            self.node_changed(info.node, snapshot)

    def _take(
        self, info: NodeInfo, revision: Revision, units: tuple[GenericResource, ...], *, is_active: bool = True
    ) -> None:
        service_id, node_id = revision.service_id, info.node.id
        info.take(service_id, revision, units, is_active=is_active)
        nodes = self.nodes_of_service.setdefault(service_id, info.own_id_set)
        if isinstance(nodes, set):
            nodes.add(node_id)
        elif node_id not in nodes:
            self.nodes_of_service[service_id] = {*nodes, node_id}
        if revision.task_template.placement.affinities:
            for affinity in anti_affinities_of(revision):
                if info.anti_affinities[affinity] == 1:
                    self.anti_affinities.add(info.node, affinity)

    def _release(
        self, node_id: str, revision: Revision, units: tuple[GenericResource, ...], *, is_active: bool = True
    ) -> None:
        info = self.infos.get(node_id)
        if info is None:
            return
        service_id = revision.service_id
        info.release(service_id, revision, units, is_active=is_active)
        for pool in self._pools.values():
            pool.load_decreased(node_id)
        for branches in self._branches.values():
            branches.load_decreased(node_id)
        if revision.task_template.placement.affinities:
            for affinity in anti_affinities_of(revision) - info.anti_affinities.keys():
                self.anti_affinities.remove(info.node, affinity)
        if service_id not in info.tasks_of_service:
            self._remove_node_of(service_id, node_id)

    def _remove_node_of(self, service_id: str, node_id: str) -> None:
        nodes = self.nodes_of_service[service_id]
        assert node_id in nodes, "a node with tasks of a service is among its nodes"
        if isinstance(nodes, set) and len(nodes) > 1:
            nodes.remove(node_id)
        else:
            del self.nodes_of_service[service_id]


def _counts_the_same(old: Task, new: Task) -> bool:
    """Whether two versions of a task that both hold resources do so on one node, and are both active or stopping."""
    return old.node_id == new.node_id and old.is_wanted == new.is_wanted


def _has_just_started(old: Task | None, new: Task) -> bool:
    return old is not None and not old.status.running_at and bool(new.status.running_at)


def _new_failure(old: Task | None, new: Task) -> NodeFailure | None:
    """Return the task's failure on its node, unless its previous version had already failed."""
    failure = failure_of(new)
    if failure is not None and old is not None and old.state.is_failure:
        return None
    return failure


def _service_load(service_id: str, info: NodeInfo) -> int:
    """Return a node's load for a service: the service's tasks there, with all tasks as the tie-break."""
    return info.active_of_service(service_id) << 32 | info.active_total


def _packed(info: NodeInfo) -> BinpackEntry:
    return (-info.fullness, -info.active_total, info.node.id)
