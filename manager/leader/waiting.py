"""The scheduler's queue of pending tasks: which of them to schedule or retry after each commit (no I/O).

A task that no node could take is not retried on every change, since a task that ends frees capacity on only one node.
Tasks with the same requirements share a queue, and only the first of each queue is retried; if it is placed, the next
ones follow. Tasks that are bound to a node wait for that node, and tasks without an address wait for their network.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import islice
from operator import attrgetter

from pyswarm.manager.scheduler.company import company_for
from pyswarm.manager.scheduler.filters import means_the_same, refusal
from pyswarm.manager.scheduler.home import keeps_data
from pyswarm.manager.scheduler.node_info import holds_resources
from pyswarm.manager.scheduler.nodes import NodeTable
from pyswarm.manager.scheduler.refusals import wishes_of
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit
from pyswarm.manager.tasks.conditions import blocking_types
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.states import TaskState

_ID_OF = attrgetter("id")

Line = dict[str, None]
"""Ids of tasks in the order in which they came to wait."""


class Waiting:
    """The node table and the pending tasks. Those in `fresh` are to be scheduled; the others were rejected."""

    def __init__(self, seen: Snapshot) -> None:
        self.table = NodeTable(seen)
        self._waiting = _by_age(seen)
        """The pending tasks as of the last processed commit."""
        self.fresh: Line = dict.fromkeys(self._waiting)
        self._lines: defaultdict[object, Line] = defaultdict(dict)
        """Rejected tasks, by their placement requirements."""
        self._bound: defaultdict[str, Line] = defaultdict(dict)
        """Those that were refused by the only node that they may run on."""
        self._told: dict[object, str] = {}
        """Why the tasks of each queue wait."""
        self._companions: set[object] = set()
        """The queues whose tasks have affinities."""
        self._is_each_for_itself = False
        """Whether any task has an anti-affinity. Then two services with the same requirements may get different
        results.
        """
        self._emptier: set[str] = set()
        """Nodes where tasks have ended."""
        self._are_nodes_other = False
        self._may_have_company = False

    @property
    def is_done(self) -> bool:
        """Whether there is nothing to schedule right now."""
        is_room_elsewhere = self._lines and (self._emptier or self._are_nodes_other)
        may_have_company = self._may_have_company and self._companions
        has_news = self.table.addresses.has_news or self.table.writers.has_woken
        return not (self.fresh or is_room_elsewhere or may_have_company or has_news)

    def take(self, most: int, seen: Snapshot) -> list[Task]:
        """Return up to `limit` tasks to schedule, those that have waited longest first."""
        self._try_lines(seen)
        self.fresh.update(dict.fromkeys(self.table.addresses.next_in_line(seen)))
        self.fresh.update(self.table.writers.take_woken())
        ids = list(islice(self.fresh, most))
        for id in ids:
            del self.fresh[id]
        waiting, is_booked = self._waiting, self.table.is_booked
        return [task for id in ids if (task := waiting.get(id)) is not None and not is_booked(id)]

    def decided(self, tasks: Sequence[Task], changes: Sequence[Change], seen: Snapshot) -> None:
        """Record the outcome for `tasks`, which were scheduled on `snapshot`."""
        made = [change.object for change in changes if isinstance(change, Update) and isinstance(change.object, Task)]
        placed = {task.id for task in made if task.status.state is TaskState.ASSIGNED}
        if len(placed) == len(tasks) and not self._lines:
            return
        if self._is_each_for_itself is not bool(self.table.keepers_away):
            self._is_each_for_itself = bool(self.table.keepers_away)
            self._try_all()
        errors = {task.id: task.status.err for task in made}
        refused: list[tuple[object, str]] = []
        for task in tasks:
            # A task that waits for an address has not used the node capacity that it was retried for.
            is_settled = task.id in placed or self.table.addresses.is_in_line(task.id)
            if task.node_id:
                if not is_settled:
                    self._bound[task.node_id][task.id] = None
                continue
            key = self._line_of(task, seen)
            if is_settled:
                self._let_follow(key, 2)
                continue
            refused.append((key, task.id))
            why_not = errors.get(task.id, task.status.err)
            if not means_the_same(self._told.get(key, why_not), why_not):
                # The others have waited for another reason so far.
                self._let_follow(key, len(self._lines[key]))
            self._told[key] = why_not
        for key, id in refused:
            self._lines[key][id] = None

    def again(self, changes: Iterable[Change]) -> None:
        """Roll back decisions that were not written, and schedule their tasks again."""
        tasks = [change.object for change in changes if isinstance(change, Update) and isinstance(change.object, Task)]
        self.table.take_back(tasks)
        for task in tasks:
            self.fresh[task.id] = None

    def after(self, commit: Commit) -> None:
        self._apply(commit)
        if self._are_nodes_other and self.table.impaired:
            # Whether a node with a condition takes tasks depends on how the other nodes are doing.
            for node_id in sorted(self._bound.keys() & self.table.impaired):
                self._try_bound(node_id)

    def _apply(self, commit: Commit) -> None:
        for event in commit.events:
            is_gone = event.action == "delete"
            subject, old = event.object, event.old
            if isinstance(subject, Task) and not is_gone and self.table.confirm(subject):
                # The common case: one of our decisions was written.
                self._waiting.pop(subject.id, None)
                self._may_have_company = True  # another task may have an affinity for it
            elif isinstance(subject, Task):
                before = old if isinstance(old, Task) else None
                self._after_task(before, None if is_gone else subject, subject.id, commit.snapshot)
            elif isinstance(subject, Node) and is_gone:
                self.table.node_removed(subject.id)
                self._try_bound(subject.id)
                self._are_nodes_other = True
            elif isinstance(subject, Node) and not (isinstance(old, Node) and _same_place(old, subject)):
                self.table.node_changed(subject, commit.snapshot)
                self._try_bound(subject.id)
                self._are_nodes_other = True
            elif not isinstance(subject, Node):
                self.table.other_changed(event)
                if isinstance(subject, Service) and isinstance(old, Service):
                    self._after_service(old, subject)

    def _after_service(self, old: Service, new: Service) -> None:
        self._may_have_company |= old.spec.labels != new.spec.labels
        if old.spec.volume_policy is not new.spec.volume_policy:
            self.fresh.update({id: None for id, task in self._waiting.items() if task.service_id == new.id})

    def _after_task(self, old: Task | None, new: Task | None, id: str, seen: Snapshot) -> None:
        self.table.task_changed(old, new, seen)
        if new is None or not _waits(new):
            self._waiting.pop(id, None)
        else:
            if id not in self._waiting or (old is not None and old.spec_version != new.spec_version):
                self.fresh[id] = None
            self._waiting[id] = new
        if (new is None or not holds_resources(new)) and old is not None and holds_resources(old):
            self._emptier.add(old.node_id)
            self._try_bound(old.node_id)

    def _try_bound(self, node_id: str) -> None:
        self.fresh.update(self._bound.pop(node_id, {}))

    def _line_of(self, task: Task, seen: Snapshot) -> object:
        revision = seen.revision_of(task)
        if revision is None:
            return task.revision_id
        has_data = keeps_data(revision.task_template) or self.table.writers.is_waiting(task.id)
        # Each slot waits for the node that has its own data.
        own = (task.revision_id, task.slot) if has_data else task.revision_id
        if revision.task_template.placement.affinities:
            self._companions.add(own)
        elif not self._is_each_for_itself and not has_data:
            return wishes_of(revision, self.table)
        return own

    def _try_lines(self, seen: Snapshot) -> None:
        """Retry the first task of each queue, if something has happened that may let it be placed."""
        if self._are_nodes_other:
            # Also to update the message if the nodes now reject the tasks for another reason.
            found = list(self._lines)
        else:
            found = [key for key in self._lines if self._emptier and self._has_room_for(key, seen)]
            found += self._companions if self._may_have_company else ()
        self._are_nodes_other = self._may_have_company = False
        self._emptier.clear()
        for key in found:
            self._let_follow(key, 1)

    def _has_room_for(self, key: object, seen: Snapshot) -> bool:
        """Whether one of the nodes with freed capacity accepts the first task of a queue."""
        line = self._lines[key]
        while line and (first := next(iter(line))) not in self._waiting:
            del line[first]
        revision = seen.revision_of(self._waiting[first]) if line else None
        if revision is None:
            return True
        company, infos = company_for(seen, revision, self.table), self.table.infos
        return any(id in infos and not refusal(infos[id], revision, company) for id in self._emptier)

    def _try_all(self) -> None:
        for line in self._lines.values():
            self.fresh.update(line)
        self._lines.clear()
        self._told.clear()
        self._companions.clear()

    def _let_follow(self, key: object, count: int) -> None:
        """Move up to `count` tasks from a queue to `fresh`."""
        line = self._lines.get(key)
        if line is None:
            self._companions.discard(key)
            return
        while line and count > 0:
            id = next(iter(line))
            del line[id]
            if id in self._waiting:
                self.fresh[id] = None
                count -= 1
        if not line:
            del self._lines[key]
            self._told.pop(key, None)
            self._companions.discard(key)


def _by_age(seen: Snapshot) -> dict[str, Task]:
    """Return the tasks that wait, by id: those that were written longest ago first, of one entry in the order of ids.

    Tasks of one entry also lie side by side in memory, where a new leader has many to decide on.
    """
    of_version: defaultdict[int, list[Task]] = defaultdict(list)
    for task in seen.tasks_unordered():
        if _waits(task):
            of_version[task.version].append(task)
    return {task.id: task for version in sorted(of_version) for task in sorted(of_version[version], key=_ID_OF)}


def _waits(task: Task) -> bool:
    return task.status.state is TaskState.PENDING and task.is_wanted


def _same_place(old: Node, new: Node) -> bool:
    """Whether a change of a node is irrelevant to the scheduler."""
    if blocking_types(old) != blocking_types(new):
        return False
    return (old.spec, old.role, old.status.state, old.status.addr, old.description, old.number) == (
        new.spec,
        new.role,
        new.status.state,
        new.status.addr,
        new.description,
        new.number,
    )
