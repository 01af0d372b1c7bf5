"""Choose the node that pulls a replacement's images, and later place the task there (pure except for the `NodeTable`).

The choice is a trial run of the normal placement, with the predecessor taken off its node. The replacement books its
room there. If it fits nowhere it gets no node, and so its predecessor keeps running. See
orchestrator/updates/prefetch.py.
"""

from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager

from msgspec.structs import replace

from pyswarm.common.rules.storage.host_folders import data_folders
from pyswarm.common.rules.storage.mount_claims import has_writable_mount
from pyswarm.common.rules.tasks.slot_health import PAUSED_UPDATES
from pyswarm.manager.core.scheduler.affinity import affinity_filter_for
from pyswarm.manager.core.scheduler.filters import has_same_reasons, refusal
from pyswarm.manager.core.scheduler.group import PlacementGroup, PlacementResult
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.scheduler.refusals import Refusals
from pyswarm.manager.core.tasks.prefetch import awaits_scheduler, must_prefetch, pulled_node_id, with_prefetch
from pyswarm.manager.core.tasks.rooms import holds_resources, new_booking, room_of
from pyswarm.manager.core.volumes.locations import follows_volumes
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.attempts import Booking
from pyswarm.proto.model.objects import Revision, Task
from pyswarm.proto.model.reasons import ReasonCode, StateReason, Why, structured
from pyswarm.proto.model.states import PrefetchState, TaskState

PlaceGroup = Callable[[Sequence[Task], PlacementGroup, Refusals], Iterable[PlacementResult]]
_Groups = Sequence[tuple[Revision, list[Task]]]

_VOLUME_WAITS = (ReasonCode.VOLUME_OPERATION, ReasonCode.VOLUME_REPORTS)


def choose_prefetch_nodes(
    snapshot: Snapshot, groups: _Groups, table: NodeTable, place: PlaceGroup, now: float
) -> list[Task]:
    """Return the tasks that change: each has a node for its pull, or the reason why there is none."""
    trial = _Trial(snapshot, table, place, now)
    changed: list[Task] = []
    with table.writers.trial(), ExitStack() as undo:
        for task in _earlier_prefetches(snapshot, groups):
            _assume_moved(snapshot, task, table, undo)

        for revision, tasks in groups:
            decided = list(trial.accepted_tasks(revision, tasks))
            for task in decided:
                _assume_moved(snapshot, task, table, undo)
            changed += decided

        changed += trial.exchanging_tasks(groups)
    return [*changed, *trial.refused_tasks()]


def place_prefetched(tasks: Sequence[Task], group: PlacementGroup) -> Iterator[PlacementResult]:
    """Yield the tasks that go to the node that has their images, or wait for it. The others may go anywhere."""
    for task in tasks:
        info = group.table.infos.get(pulled_node_id(task))
        if info is None or task.node_id:
            continue
        if not refusal(info, group.revision, group.affinity_filter):
            yield group.book(task, info)
        elif task.desired_state is TaskState.READY and not task.is_prefetching:
            # The predecessor may hold what the task needs there, and the task could not start before its end anyway.
            yield task, "", "waiting for the previous task to stop"


class _Trial:
    """The trial placements of one round. Each step yields the tasks that it changes."""

    def __init__(self, snapshot: Snapshot, table: NodeTable, place: PlaceGroup, now: float) -> None:
        self._snapshot = snapshot
        self._table = table
        self._place = place
        self._now = now
        self._refused: dict[str, tuple[Task, Why]] = {}
        self._must_pull: dict[tuple[str, str], bool] = {}

    def accepted_tasks(self, revision: Revision, tasks: list[Task]) -> Iterator[Task]:
        """Yield the tasks that can start once their own predecessor has stopped."""
        tasks.sort(key=lambda task: (task.slot, task.node_id, task.id))
        results = self._try([(revision, tasks)])
        template = revision.task_template
        is_tied_to_data = follows_volumes(template) or has_writable_mount(template) or data_folders(template)
        if not is_tied_to_data:
            results = _without_swaps(results, {task.id: self._old_node_id(task) for task in tasks})

        may_compete = len(tasks) > 1 and room_of(revision)
        for result in results:
            task, node_id, reason = result
            if node_id and may_compete and not self._first_fitting(task, revision, [node_id]):
                # It took room that only another slot's stop would free.
                ((_, node_id, reason),) = self._try([(revision, [task])])
            node_id = node_id or self._likely_node_id(task, revision, reason)

            if full_network := self._address_refusal(task, revision):
                yield from self._refuse(task, full_network)
            elif node_id:
                yield self._accept(task, revision, node_id)
            else:
                self._refused[task.id] = task, reason

    def exchanging_tasks(self, groups: _Groups) -> Iterator[Task]:
        """Yield the refused tasks that all fit if all their predecessors stop, as when two services swap ports."""
        groups = [(revision, tasks) for revision, tasks in groups if not self._is_paused(revision)]
        groups = _only(groups, self._refused)
        while len(groups) > 1:
            results = self._try(groups)
            node_ids = {task.id: node_id for task, node_id, _ in results if node_id}
            if len(node_ids) == len(results):
                for revision, tasks in groups:
                    yield from (self._accept(task, revision, node_ids[task.id]) for task in tasks)
                return
            groups = _only(groups, node_ids)

    def refused_tasks(self) -> Iterator[Task]:
        for task, reason in self._refused.values():
            yield from self._refuse(task, reason)

    def _try(self, groups: _Groups) -> list[PlacementResult]:
        snapshot, table = self._snapshot, self._table
        results: list[PlacementResult] = []
        with self._replacing([task for _, tasks in groups for task in tasks]):
            for revision, tasks in groups:
                affinity_filter = affinity_filter_for(snapshot, revision, table)
                group = PlacementGroup(snapshot, revision, table, self._now, affinity_filter)
                results += self._place(tasks, group, Refusals(table))
        return results

    @contextmanager
    def _replacing(self, tasks: Sequence[Task]) -> Iterator[None]:
        """Free the room of the tasks' slots, and afterwards undo their placements."""
        with ExitStack() as undo:
            for task in tasks:
                if (predecessor := active_predecessor(self._snapshot, task, self._table)) is not None:
                    undo.enter_context(self._table.assume_ended(*predecessor))
            undo.enter_context(self._table.claiming_rooms(tasks))
            undo.callback(self._table.roll_back, tasks)
            yield

    def _likely_node_id(self, task: Task, revision: Revision, reason: Why) -> str:
        """Return a node for a task that waits for an operation on its volumes, which may need the old task's stop."""
        if not isinstance(reason, StateReason) or reason.code not in _VOLUME_WAITS:
            return ""
        node_ids = [task.node_id] if task.node_id else [self._old_node_id(task), *sorted(self._table.infos)]
        return self._first_fitting(task, revision, node_ids)

    def _first_fitting(self, task: Task, revision: Revision, node_ids: Iterable[str]) -> str:
        infos = filter(None, map(self._table.infos.get, node_ids))
        with self._replacing([task]):
            return next((info.node.id for info in infos if not refusal(info, revision)), "")

    def _address_refusal(self, task: Task, revision: Revision) -> Why:
        """Return why the task would get no address on a network that its predecessor is not on, or ""."""
        predecessor = active_predecessor(self._snapshot, task, self._table)
        if predecessor is None:
            return ""
        old_ids = {network.network_id for network in predecessor[1].task_template.networks}
        added = [network for network in revision.task_template.networks if network.network_id not in old_ids]
        if not added:
            return ""
        available, scarcest = self._table.addresses.available(self._snapshot, added, 1)
        return "" if available else self._table.addresses.enqueue(self._snapshot, scarcest, [task])

    def _accept(self, task: Task, revision: Revision, node_id: str) -> Task:
        assert task.prefetch is not None
        self._refused.pop(task.id, None)
        if (revision.id, node_id) not in self._must_pull:
            node = self._table.infos[node_id].node
            self._must_pull[revision.id, node_id] = must_prefetch(self._snapshot, node, revision.task_template)
        has_images = node_id == pulled_node_id(task) or not self._must_pull[revision.id, node_id]
        state = PrefetchState.PULLED if has_images else PrefetchState.PULLING

        prefetch = replace(task.prefetch, state=state, node_id=node_id, started_at=self._now)
        booking = new_booking(node_id, room_of(revision))
        return self._with_booking(with_prefetch(task, prefetch, now=self._now), booking)

    def _refuse(self, task: Task, reason: Why) -> Iterator[Task]:
        assert task.prefetch is not None
        status = replace(task.status, err=str(reason), reason=structured(reason))
        refused = self._with_booking(replace(task, status=status, prefetch=replace(task.prefetch, node_id="")), None)
        if not has_same_reasons(task.status, status):
            yield refused

    def _with_booking(self, task: Task, booking: Booking | None) -> Task:
        """The table counts the booking at once. If its write fails, the task's next trial or event replaces it."""
        task = replace(task, booking=booking)
        self._table.rooms.task_changed(task, self._snapshot)
        return task

    def _old_node_id(self, task: Task) -> str:
        predecessor = active_predecessor(self._snapshot, task, self._table)
        return "" if predecessor is None else predecessor[0].node_id

    def _is_paused(self, revision: Revision) -> bool:
        service = self._snapshot.service(revision.service_id)
        return service is None or service.update_status.state in PAUSED_UPDATES


def _earlier_prefetches(snapshot: Snapshot, groups: _Groups) -> Iterator[Task]:
    """Yield the tasks that got a node for their pull in an earlier round."""
    own_ids = {task.id for _, tasks in groups for task in tasks}  # the snapshot may be newer than they are
    for node_id in sorted(snapshot.keys_of(Task, "prefetch")):
        for task in snapshot.found_by(Task, "prefetch", node_id):
            if not awaits_scheduler(task) and task.id not in own_ids:
                yield task


def _only(groups: _Groups, task_ids: Container[str]) -> _Groups:
    remaining = [(revision, [task for task in tasks if task.id in task_ids]) for revision, tasks in groups]
    return [(revision, tasks) for revision, tasks in remaining if tasks]


def _without_swaps(results: list[PlacementResult], old_node_ids: Mapping[str, str]) -> list[PlacementResult]:
    """Give each chosen node to the slot that is already there, so that no slot needs another's task to stop."""
    settled: list[PlacementResult] = []
    interchangeable: list[Task] = []
    openings: Counter[str] = Counter()
    for task, node_id, reason in results:
        if node_id and not pulled_node_id(task):
            interchangeable.append(task)
            openings[node_id] += 1
        else:
            settled.append((task, node_id, reason))

    moving: list[Task] = []
    for task in interchangeable:
        old_node_id = task.node_id or old_node_ids.get(task.id, "")
        if openings[old_node_id]:
            openings[old_node_id] -= 1
            settled.append((task, old_node_id, ""))
        else:
            moving.append(task)

    moved = [(task, node_id, "") for task, node_id in zip(moving, openings.elements(), strict=True)]
    return [*settled, *moved]


def _assume_moved(snapshot: Snapshot, task: Task, table: NodeTable, undo: ExitStack) -> None:
    """Count a prefetching task on its node, so that the tasks of a drain do not all choose the emptiest one."""
    assert task.prefetch is not None
    info, revision = table.infos.get(task.prefetch.node_id), snapshot.revision_of(task)
    predecessor = active_predecessor(snapshot, task, table)
    if info is None or revision is None or predecessor is None or predecessor[0].node_id == info.node.id:
        return
    if not refusal(info, revision):
        undo.enter_context(table.assume_stopping(*predecessor))
        table.book(task, info, revision)
        undo.callback(table.roll_back, [task])


def active_predecessor(snapshot: Snapshot, task: Task, table: NodeTable) -> tuple[Task, Revision] | None:
    """Return the task's predecessor and its revision, if the table counts it as active."""
    assert task.prefetch is not None
    old = snapshot.task(task.prefetch.predecessor_id)
    if old is None or not (old.is_wanted and holds_resources(old) and old.node_id in table.infos):
        return None

    # The table may be behind the snapshot, in which another task may have taken this one's place.
    stored = snapshot.task(task.id)
    if stored is None or not stored.is_prefetching:
        return None

    revision = snapshot.revision_of(old)
    return None if revision is None else (old, revision)
