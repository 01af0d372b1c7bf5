"""Which tasks write which volumes and host paths, and which tasks wait for them (mutable; part of the `NodeTable`).

A task is a writer from when it is booked on a node until that node reports its end. If the node is lost, it is unknown
whether the task still writes: a task that needs the same shared storage exclusively, or is a sole writer's next task,
then waits until the node is back or removed. The rule itself is in `common/rules/storage/mount_claims.py`.
"""

from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain, filterfalse

from pyswarm.common.rules.storage.host_data import is_reachable_from_other_nodes
from pyswarm.common.rules.storage.host_folders import data_folders
from pyswarm.common.rules.storage.mount_claims import (
    Claim,
    Scope,
    Writer,
    blocking_claim,
    claims_of,
    slot_values,
)
from pyswarm.common.specs.storage.volume_options import is_cluster_mount, single_node_volumes
from pyswarm.manager.core.scheduler.mounts.node_claims import depends_on_hostname, depends_on_node, node_claims
from pyswarm.manager.core.scheduler.node_info import NodeInfo
from pyswarm.manager.core.tasks.conditions import cannot_have_started, may_run
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.task_data import folders_of_slot, local_volumes
from pyswarm.manager.core.volumes.cluster_users import is_fenced
from pyswarm.manager.core.volumes.locations import VolumeLocations, keeps_data
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.objects import Node, Revision, Service, Task
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import TaskState

_TASK_PLACEHOLDERS = (".Task.ID", ".Task.Name")

_GROUPS_KEY = "single-node groups"
"""Tasks with single-node volumes wait under this key, because their node depends on the specs of other services."""

_SHARED_KEY = "shared storage"
"""Stands for all storage of cluster scope, for tasks whose own keys depend on the node that they get."""


class _Index:
    """Sets of task ids by key, in insertion order. Empty sets are dropped."""

    def __init__(self) -> None:
        self._ids: dict[object, dict[str, None]] = {}

    def get(self, key: object) -> Iterable[str]:
        return self._ids.get(key, ())

    def add(self, key: object, task_id: str) -> None:
        self._ids.setdefault(key, {})[task_id] = None

    def discard(self, key: object, task_id: str) -> None:
        ids = self._ids.get(key)
        if ids is not None:
            ids.pop(task_id, None)
            if not ids:
                del self._ids[key]


class WriterTable:
    def __init__(self) -> None:
        self._writers: dict[str, Writer] = {}
        self._service_ids: dict[str, str] = {}
        self._index = _Index()
        """Writers by the keys of `_index_keys`, and waiting tasks by ("waits", storage key)."""
        self._waiting: dict[str, tuple[str, ...]] = {}
        self._woken: dict[str, None] = {}
        self._locations: VolumeLocations | None = None
        self._unrecorded: dict[str, tuple[Task, str, Revision]] = {}
        """The placed tasks with volumes or host folders that the `DataLocation` records may not list yet."""

    def __bool__(self) -> bool:
        return bool(self._writers or self._waiting)

    # -- updates from the store and the scheduler

    def book(self, task: Task, node: Node, revision: Revision) -> None:
        """Count a task that the scheduler has just placed."""
        self._stop_waiting(task.id)
        self._put(_as_writer(task, revision, node)._replace(node_id=node.id), task.service_id)
        self._count_unrecorded(task, node.id, revision)

    def add(self, task: Task, revision: Revision, snapshot: Snapshot) -> None:
        """Count a task that the store has on a node."""
        writer = _as_writer(task, revision, snapshot.node(task.node_id))
        if snapshot.service(task.service_id) is None:
            writer = writer._replace(is_stopping=True, is_removed=True)
        self._put(writer, task.service_id)
        if task.state is TaskState.ASSIGNED and task.is_wanted:
            self._count_unrecorded(task, task.node_id, revision)

    def _count_unrecorded(self, task: Task, node_id: str, revision: Revision) -> None:
        if keeps_data(revision.task_template) or data_folders(revision.task_template):
            self._unrecorded[task.id] = task, node_id, revision
        if self._locations is not None:
            for volume in self._locations.add(task, node_id, revision):
                self._wake(_location_key(volume))

    def location_changed(self, event: Event) -> None:
        if not isinstance(location := event.object, DataLocation):
            return
        for use in location.tasks:
            self._unrecorded.pop(use.task_id, None)
        for key in (_location_key(location.storage.name), _location_key(location.name_on_node), _GROUPS_KEY):
            self._wake(key)

    def task_changed(self, task: Task, *, is_deleted: bool) -> None:
        if task.id in self._waiting and (is_deleted or not task.is_wanted):
            self._stop_waiting(task.id)
            self._wake(_slot_key(task))
        writer = self._writers.get(task.id)
        if writer is None:
            return
        # A task that crashed keeps its claims until the orchestrator replaces it, so that no waiting task of another
        # service takes the volume in between.
        awaits_restart = task.desired_state <= TaskState.RUNNING and task.state is not TaskState.ORPHANED
        if is_deleted or (task.state.is_terminal and not awaits_restart):
            self.release(task.id)
        elif task.desired_state >= TaskState.REMOVE:
            self._put(writer._replace(is_stopping=True, is_removed=True), task.service_id)

    def service_changed(self, event: Event) -> None:
        """The tasks of a removed service count as stopping at once; the reaper marks them only later."""
        if self._index.get(("waits", _GROUPS_KEY)) and _changes_group(event):
            self._wake(_GROUPS_KEY)
        if isinstance(event.object, Service) and event.action == "delete":
            for task_id in list(self._index.get(("service", event.object.id))):
                self._put(self._writers[task_id]._replace(is_stopping=True, is_removed=True), event.object.id)

    def release(self, task_id: str) -> None:
        if self._unrecorded.pop(task_id, None) is not None:
            self._locations = None  # it may have counted a booking that was rolled back
        writer = self._remove(task_id)
        for claim in writer.claims if writer is not None else ():
            self._wake(claim.key)
            if claim.scope is Scope.CLUSTER:
                self._wake(_SHARED_KEY)

    # -- what-if checks

    @contextmanager
    def trial(self) -> Iterator[None]:
        """Wrap bookings that are all rolled back. They wake no task, and leave no trace in the volumes' locations."""
        woken, locations = dict(self._woken), self._locations
        self._locations = None
        try:
            yield
        finally:
            self._woken, self._locations = woken, locations

    @contextmanager
    def without(self, task_id: str) -> Iterator[None]:
        service_id = self._service_ids.get(task_id, "")
        writer = self._remove(task_id)
        try:
            yield
        finally:
            if writer is not None:
                self._put(writer, service_id)

    # -- queries by the scheduler

    def locations(self, snapshot: Snapshot) -> VolumeLocations:
        """Return where volumes have data, including the tasks that were booked since this snapshot was first used."""
        if self._locations is None or self._locations.snapshot is not snapshot:
            self._locations = VolumeLocations(snapshot)
            for task_id, booking in list(self._unrecorded.items()):
                stored = snapshot.task(task_id)
                if stored is not None and stored.is_wanted and stored.state <= TaskState.ASSIGNED:
                    self._locations.add(*booking)
                else:
                    del self._unrecorded[task_id]
        return self._locations

    def blocker(
        self, snapshot: Snapshot, task: Task, revision: Revision, shared_keys: Container[str]
    ) -> tuple[Writer, Claim] | None:
        """Return a writer that must stop before the task may be placed on any node, and the blocked claim.

        `shared_keys` is the storage that the service's replicas write concurrently anyway: one stopping task of another
        slot must not hold all of them back.
        """
        waiter = _as_writer(task, revision, snapshot.node(task.node_id))
        predecessors = [self._writers[id] for id in self._index.get(("slot", waiter.slot_key))]
        # The user asked for start-first, or the orchestrator holds the task back while its image is pulled.
        may_overlap = task.desired_state is TaskState.READY or any(not old.is_stopping for old in predecessors)
        others = map(self._writers.__getitem__, self._candidates(waiter, shared_keys))

        for holder in chain(predecessors, others):
            is_node_lost = _cannot_report(snapshot, holder)
            reachable = tuple(own for own in waiter.claims if _may_share(own, waiter, holder, is_node_lost))
            claim = blocking_claim(waiter._replace(claims=reachable), holder)
            waits_only_if_exclusive = may_overlap or is_node_lost
            if claim is not None and (claim.is_exclusive or not waits_only_if_exclusive):
                return holder, claim

        if not task.node_id and depends_on_hostname(revision.task_template):
            blocker = self._blocker_by_hostname(snapshot, task, revision)
            if blocker is not None:
                return blocker
        return self._former_sole_writer(snapshot, task, waiter, predecessors)

    def _former_sole_writer(
        self, snapshot: Snapshot, task: Task, waiter: Writer, predecessors: Sequence[Writer]
    ) -> tuple[Writer, Claim] | None:
        """Return an earlier task of a sole writer that is not known to have stopped, and what it may still write."""
        service = snapshot.service(task.service_id)
        if service is None or not service.keeps.is_sole_writer:
            return None

        holders = list(predecessors)
        if service.spec.replicas_max == 1:  # it may have had another slot before it was scaled
            holders += map(self._writers.__getitem__, self._index.get(("service", service.id)))

        claims = list(filter(is_reachable_from_other_nodes, waiter.claims))
        for holder in holders:
            if not _blocks_sole_writer(snapshot, holder, task):
                continue
            for claim in claims:
                if any(map(claim.overlaps, holder.claims)):
                    return holder, claim
        return None

    def _blocker_by_hostname(self, snapshot: Snapshot, task: Task, revision: Revision) -> tuple[Writer, Claim] | None:
        """Return a writer of the slot's own exclusive storage, if the task could reach that from another node.

        `ExclusiveFilter` serves all slots of a revision, so it cannot keep the task off just those nodes.
        """
        claims_of_all_slots = claims_of(mounts_of(revision.task_template), _service_values(revision))
        own_claims = [claim for claim in _as_writer(task, revision).claims if claim not in claims_of_all_slots]

        for own in own_claims:
            for holder in map(self._writers.__getitem__, self._competing_ids(own)):
                if not any(map(own.overlaps, holder.claims)):
                    continue
                claim = _exclusive_claim_from_other_node(snapshot, task, revision, holder)
                if claim is not None:
                    return holder, claim
        return None

    def filter_for(self, revision: Revision) -> "ExclusiveFilter | None":
        """Return the filter for tasks of a revision, or None if no exclusive mount concerns them."""
        mounts = mounts_of(revision.task_template)
        # cluster_placement.py looks for the other users of a cluster volume, on its one node.
        claims = claims_of(filterfalse(is_cluster_mount, mounts), _service_values(revision))
        may_compete = self._index.get(("exclusive", _SHARED_KEY)) and any(map(depends_on_node, mounts))
        if may_compete or any(claim.is_exclusive or self._index.get(("exclusive", claim.key)) for claim in claims):
            return ExclusiveFilter(self, claims, revision)
        return None

    def competing_writers(self, claim: Claim, node_id: str) -> Iterator[Writer]:
        """Yield the tasks that write the storage that this claim would give a task on this node access to."""
        if claim.scope is Scope.CLUSTER:
            ids = self._competing_ids(claim)
        else:
            ids = self._index.get(("node", claim.key, node_id))
        return map(self._writers.__getitem__, ids)

    # -- tasks that wait

    def wait(self, task: Task, revision: Revision) -> None:
        """Register a task to be woken when a writer of its storage ends, or one of its volumes changes nodes."""
        self._stop_waiting(task.id)
        template = revision.task_template
        volumes = (
            *local_volumes(template, revision.service_name, task.slot),
            *folders_of_slot(template, revision.service_name, task.slot),
        )
        claims = _as_writer(task, revision).claims
        keys = (*(claim.key for claim in claims), *map(_location_key, volumes), _slot_key(task))
        if single_node_volumes(revision.task_template):
            keys = (*keys, _GROUPS_KEY)
        if any(map(depends_on_node, mounts_of(revision.task_template))):
            keys = (*keys, _SHARED_KEY)
        self._waiting[task.id] = keys
        for key in keys:
            self._index.add(("waits", key), task.id)

    def is_waiting(self, task_id: str) -> bool:
        return task_id in self._waiting

    def wake_all(self) -> None:
        self._woken.update(dict.fromkeys(self._waiting))

    @property
    def has_woken(self) -> bool:
        return bool(self._woken)

    def take_woken(self) -> dict[str, None]:
        """Return the ids of the waiting tasks to schedule again."""
        woken, self._woken = self._woken, {}
        return woken

    def _wake(self, key: str) -> None:
        self._woken.update(dict.fromkeys(self._index.get(("waits", key))))

    def _stop_waiting(self, task_id: str) -> None:
        self._woken.pop(task_id, None)
        for key in self._waiting.pop(task_id, ()):
            self._index.discard(("waits", key), task_id)

    def _competing_ids(self, claim: Claim) -> Iterable[str]:
        return self._index.get(("all" if claim.is_exclusive else "exclusive", claim.key))

    def _candidates(self, waiter: Writer, shared_keys: Container[str]) -> Iterator[str]:
        """Yield the writers of other slots that may block a task whichever node it gets."""
        for claim in waiter.claims:
            if claim.scope is Scope.CLUSTER:
                yield from self._competing_ids(claim)
            if waiter.node_id:
                yield from self._index.get(("node", claim.key, waiter.node_id))
            elif claim.key not in shared_keys:
                yield from self._index.get(("removed", claim.key))

    def _put(self, writer: Writer, service_id: str) -> None:
        self._remove(writer.id)
        if writer.claims:
            self._writers[writer.id], self._service_ids[writer.id] = writer, service_id
            for key in _index_keys(writer, service_id):
                self._index.add(key, writer.id)

    def _remove(self, task_id: str) -> Writer | None:
        writer = self._writers.pop(task_id, None)
        if writer is not None:
            for key in _index_keys(writer, self._service_ids.pop(task_id)):
                self._index.discard(key, task_id)
        return writer


class ExclusiveFilter:
    """Keeps a revision's tasks off nodes where an exclusive mount would have two writers, or is unsupported."""

    def __init__(self, table: WriterTable, claims: tuple[Claim, ...], revision: Revision) -> None:
        self._table = table
        self._claims = claims
        self._node_mounts = tuple(filter(depends_on_node, mounts_of(revision.task_template)))
        # Global tasks have slot 0. `WriterTable.blocker` checks the storage of numbered slots.
        self._values = _service_values(revision, slot=0)

    def refusal(self, info: NodeInfo) -> str:
        conflict = self.conflict(info.node)
        if conflict is None:
            return ""
        claim, holder = conflict
        return str(ReasonCode.EXCLUSIVE_MOUNT.of(storage=claim.label, owner=holder.service))

    def conflict(self, node: Node) -> tuple[Claim, Writer] | None:
        """Return the first exclusive storage that a new task on `node` could not write, and the task that writes it."""
        claims = self._claims
        if self._node_mounts:
            claims += node_claims(self._node_mounts, self._values, node, node.description.hostname)

        for claim in claims:
            for holder in self._table.competing_writers(claim, node.id):
                blocked = blocking_claim(Writer("", "", 0, (claim,)), holder)
                if blocked is not None and blocked.is_exclusive:
                    return blocked, holder
        return None


def exclusive_mount_remedy(refusal: str, revision: Revision) -> str:
    """Return the remedy for a refusal by `ExclusiveFilter`."""
    remedy = f"Only one task at a time may write there ({refusal}). Stop the other task, or mount it read-only."
    if depends_on_hostname(revision.task_template):
        remedy += (
            " If two nodes have or had one host name, rename one, or use {{.Node.ID}} in the mount. "
            "Either selects other storage, without the present data."
        )
    return remedy


def _as_writer(task: Task, revision: Revision, node: Node | None = None) -> Writer:
    mounts = mounts_of(revision.task_template)
    values = _service_values(revision, task.slot) | dict.fromkeys(_TASK_PLACEHOLDERS, task.id)
    # These claims keep the node's placeholders, so that they match those of a task that has no node yet.
    claims = claims_of(mounts, values)
    if node is not None:
        claims += node_claims(mounts, values, node, task.node_hostname or node.description.hostname)
    is_removed = task.desired_state >= TaskState.REMOVE
    return Writer(task.id, revision.service_name, task.slot, claims, task.node_id, not task.is_wanted, is_removed)


def _exclusive_claim_from_other_node(
    snapshot: Snapshot, task: Task, revision: Revision, holder: Writer
) -> Claim | None:
    """Return an exclusive claim that `holder` would block if the task ran on some node other than the holder's."""
    for node in snapshot.nodes():
        if node.id == holder.node_id or is_lost(node):
            continue
        waiter = _as_writer(task, revision, node)
        shared = tuple(claim for claim in waiter.claims if claim.scope is Scope.CLUSTER)
        claim = blocking_claim(waiter._replace(claims=shared), holder)
        if claim is not None and claim.is_exclusive:
            return claim
    return None


def _service_values(revision: Revision, slot: int | None = None) -> dict[str, str]:
    return slot_values(revision.service_name, slot) | {".Service.ID": revision.service_id}


def _changes_group(event: Event) -> bool:
    """Whether an event creates, updates or removes a service with single-node volumes."""
    services = [service for service in (event.old, event.object) if isinstance(service, Service)]
    if len({(service.fallback_version, service.update_status.state) for service in services}) > 1:
        return True  # its last working version may have joined or left a group
    specs = [service.spec for service in services]
    is_unchanged = event.action == "update" and len(specs) == 2 and specs[0] == specs[1]
    return not is_unchanged and any(single_node_volumes(spec.task_template) for spec in specs)


def _cannot_report(snapshot: Snapshot, holder: Writer) -> bool:
    """Whether the holder may never be reported as stopped: its node is lost, or too broken to start or stop it."""
    node, task = snapshot.node(holder.node_id), snapshot.task(holder.id)
    return is_lost(node) or (task is not None and (cannot_have_started(task, node) or is_fenced(snapshot, task)))


def _blocks_sole_writer(snapshot: Snapshot, holder: Writer, successor: Task) -> bool:
    """While the holder's node is up, a successor that the orchestrator holds back may get its node already."""
    task = snapshot.task(holder.id)
    if task is None or not may_run(task, snapshot.node(task.node_id)):
        return False
    is_held_back = successor.desired_state is TaskState.READY
    return is_lost(snapshot.node(holder.node_id)) or (holder.is_stopping and not is_held_back)


def _may_share(claim: Claim, waiter: Writer, holder: Writer, is_node_lost: bool) -> bool:
    """Whether the waiting task may reach the holder's data through this claim."""
    if claim.scope is Scope.CLUSTER or (claim.scope is Scope.HOST_PATH and waiter.slot_key == holder.slot_key):
        return True
    return not is_node_lost and waiter.node_id in ("", holder.node_id)


def _index_keys(writer: Writer, service_id: str) -> Iterator[object]:
    yield "service", service_id
    yield "slot", writer.slot_key
    for claim in writer.claims:
        yield "all", claim.key
        yield "node", claim.key, writer.node_id
        if claim.is_exclusive:
            yield "exclusive", claim.key
            if claim.scope is Scope.CLUSTER:
                yield "exclusive", _SHARED_KEY
        if writer.is_removed:
            yield "removed", claim.key


def _slot_key(task: Task) -> str:
    return f"slot {task.service_id} {task.slot or task.node_id}"


def _location_key(volume: str) -> str:
    return f"location {volume}"
