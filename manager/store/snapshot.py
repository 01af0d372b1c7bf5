"""`Snapshot`: an immutable view of the whole cluster state at one version (pure).

Taking a snapshot is free, and holding it costs only what has changed since. A decision reads one snapshot, so its input
is consistent. Iteration order is deterministic. transition.py applies changes, and watch.py streams them.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from heapq import merge
from itertools import islice
from operator import attrgetter
from typing import Final, TypeVar

from pyswarm.manager.store.changes import Change
from pyswarm.manager.store.groups import Group
from pyswarm.manager.store.kinds import KIND_OF, KINDS, By, Kind, name_key
from pyswarm.manager.store.tables import EMPTY, HOLDERS, Draft, Tables, position_of, position_of_index
from pyswarm.manager.store.transition import Event, transition
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Cluster, Config, Node, Revision, Secret, Service, Task
from pyswarm.proto.model.releases import Stack

Stored = TypeVar("Stored", bound=Object)
K = TypeVar("K", int, str)

SORT_BATCH_SIZE: Final = 1024
"""Ids sorted in one call: a millisecond or less."""

_SLOT_ORDER = attrgetter("slot", "job_iteration", "attempt", "created_at", "id")
"""A group is re-sorted when a task's slot or creation time changes (kinds.py); its iteration and attempt never do."""

_CLUSTERS, _NODES, _SERVICES = position_of("cluster"), position_of("node"), position_of("service")
_TASKS, _REVISIONS = position_of("task"), position_of("revision")
_TASKS_BY_SERVICE, _TASKS_BY_NODE = position_of_index("task", "service"), position_of_index("task", "node")
_RUNNING = position_of_index("task", "running")
"""Looked up once, because deciders read these for every task."""


class Snapshot:
    """Immutable. `version` is the index of the last entry applied.

    `all`, `find`, `named` and `found_by` read any kind, given its record type. Common queries have dedicated methods.
    """

    __slots__ = ("tables", "version")

    def __init__(self, tables: Tables = EMPTY, version: int = 0) -> None:
        self.tables = tables
        self.version = version

    @classmethod
    def of(cls, *objects: Object, version: int = 0) -> "Snapshot":
        """Return a view of exactly these objects, each at its own version. For a duplicate id, the last wins."""
        draft = Draft(EMPTY)
        by_kind: defaultdict[type[Object], dict[str, Object]] = defaultdict(dict)
        for object in objects:
            by_kind[type(object)][object.id] = object
        for kind in KINDS:
            remaining = iter(by_kind.get(kind.record, {}).values())
            # In batches, so that a restore in a thread does not hold the GIL for long.
            while batch := list(islice(remaining, SORT_BATCH_SIZE)):
                draft.put(batch, [None] * len(batch))
        return cls(draft.freeze(), version)

    # -- objects of any kind

    def get(self, kind: Kind, id: str) -> Object | None:
        result: Object | None = self.tables.get(kind, id)
        return result

    def count(self, kind: Kind) -> int:
        """Return how many objects of `kind` there are, without walking over them."""
        return len(self.tables.of(kind))

    def all(self, record: type[Stored]) -> Iterator[Stored]:
        """Return every object of a kind, by id. Sorting costs n log n, so use this only if all are needed."""
        objects = self.tables.of(KIND_OF[record].name)
        return (objects[id] for id in _sorted_in_batches(objects))

    def find(self, record: type[Stored], id: str) -> Stored | None:
        result: Stored | None = self.tables.get(KIND_OF[record].name, id)
        return result

    def named(self, record: type[Stored], name: str) -> Stored | None:
        """Return the object with this name, ignoring case. The kind must have unique names."""
        id = self.tables.ids_of(KIND_OF[record].name).get(name_key(name))
        return self.find(record, id) if id is not None else None

    def found_by(self, record: type[Stored], by: By, value: str) -> tuple[Stored, ...]:
        """Return the objects whose key in the index `by` is `value`, sorted by id."""
        objects = self.tables.of(KIND_OF[record].name)
        return tuple([objects[id] for id in sorted(self.ids_by(record, by, value))])

    def ids_by(self, record: type[Stored], by: By, value: str) -> Collection[str]:
        """Return the ids that `found_by` would find, unordered and without copying."""
        result: Collection[str] = self.tables[position_of_index(KIND_OF[record].name, by)].get(value, ())
        return result

    def keys_of(self, record: type[Object], by: By) -> Collection[str]:
        """Return the keys under which the index `by` has objects, unordered and without copying."""
        return self.tables[position_of_index(KIND_OF[record].name, by)]

    def holder_of(self, address: str) -> str:
        """Return the id of the task, service or attachment that holds an address, "" when it is free."""
        # A persistent replica's task may outlast its service, which has claimed the address for it.
        return self.claimant_of(address) or min(self.ids_by(Task, "address", address), default="")

    def claimant_of(self, address: str) -> str:
        """Return the id of the object that has claimed an address, or "". The store rejects a second one."""
        claimant: str = self.tables[HOLDERS].get(address, "")
        return claimant

    # -- objects of specific kinds

    @property
    def cluster(self) -> Cluster | None:
        """The one cluster object, None only before the bootstrap entry."""
        return next(iter(self.tables[_CLUSTERS].values()), None)

    def node(self, id: str) -> Node | None:
        result: Node | None = self.tables[_NODES].get(id)
        return result

    def service(self, id: str) -> Service | None:
        result: Service | None = self.tables[_SERVICES].get(id)
        return result

    def task(self, id: str) -> Task | None:
        result: Task | None = self.tables[_TASKS].get(id)
        return result

    def revision(self, id: str) -> Revision | None:
        result: Revision | None = self.tables[_REVISIONS].get(id)
        return result

    def secret(self, id: str) -> Secret | None:
        return self.find(Secret, id)

    def config(self, id: str) -> Config | None:
        return self.find(Config, id)

    def services_of_stack(self, name: str) -> list[Service]:
        """Leave out the jobs of `compose run`, which are no part of any release."""
        return [each for each in self.found_by(Service, "stack", name) if each.spec.task_template.one_off is None]

    def stack(self, name: str) -> Stack | None:
        return self.find(Stack, name)

    def nodes(self) -> Iterator[Node]:
        return self.all(Node)

    def managers(self) -> tuple[Node, ...]:
        """Return the nodes that are Raft members, sorted by id, without scanning all nodes."""
        return self.found_by(Node, "consensus", "member")

    def services(self) -> Iterator[Service]:
        return self.all(Service)

    def tasks(self) -> Iterator[Task]:
        """Every task, dead ones included, by id."""
        return self.all(Task)

    def tasks_unordered(self) -> Iterable[Task]:
        """Every task, in an order that differs between processes. Use it only to build a set or to count."""
        tasks: Iterable[Task] = self.tables[_TASKS].values()
        return tasks

    def revisions(self) -> Iterator[Revision]:
        return self.all(Revision)

    def secrets(self) -> Iterator[Secret]:
        return self.all(Secret)

    def configs(self) -> Iterator[Config]:
        return self.all(Config)

    def stacks(self) -> Iterator[Stack]:
        """Every stack, by name."""
        return self.all(Stack)

    def service_by_name(self, name: str) -> Service | None:
        return self.named(Service, name)

    def secret_by_name(self, name: str) -> Secret | None:
        return self.named(Secret, name)

    def config_by_name(self, name: str) -> Config | None:
        return self.named(Config, name)

    def secrets_named(self, name: str) -> tuple[Secret, ...]:
        """Return the secret with this name, if it still exists, and all its later versions, sorted by id."""
        return self._with_versions(Secret, name)

    def configs_named(self, name: str) -> tuple[Config, ...]:
        """Return the config with this name, if it still exists, and all its later versions, sorted by id."""
        return self._with_versions(Config, name)

    # -- tasks and revisions of a service or a node

    def tasks_of_service(self, service_id: str) -> tuple[Task, ...]:
        """Return the service's tasks, dead ones included, by slot, then age, then id."""
        return self._in_slot_order(self.tables[_TASKS_BY_SERVICE].get(service_id))

    def tasks_by_id(self, service_id: str) -> dict[str, Task]:
        """Return the service's tasks, unordered. Sorting 10,000 tasks would take a fifth of a decision's time."""
        tasks = self.tables[_TASKS]
        return {id: tasks[id] for id in self.tables[_TASKS_BY_SERVICE].get(service_id, ())}

    def services_with_tasks(self) -> frozenset[str]:
        """Return the ids of the services that have tasks, including dead tasks and removed services."""
        return frozenset(self.tables[_TASKS_BY_SERVICE])

    def count_of_service(self, service_id: str) -> int:
        """Return how many tasks the service has, without walking over them."""
        return len(self.tables[_TASKS_BY_SERVICE].get(service_id, ()))

    def running_of_service(self, service_id: str) -> int:
        """Return how many of the service's tasks are running and are meant to be, without scanning them."""
        running: int = self.tables[_RUNNING].get(service_id, 0)
        return running

    def tasks_of_node(self, node_id: str) -> tuple[Task, ...]:
        """Return the tasks assigned to the node, dead ones included, by slot, then age, then id."""
        return self._in_slot_order(self.tables[_TASKS_BY_NODE].get(node_id))

    def revisions_of_service(self, service_id: str) -> tuple[Revision, ...]:
        """Return the service's revisions, oldest first."""
        return tuple(sorted(self.found_by(Revision, "service", service_id), key=attrgetter("spec_version", "id")))

    def revision_of(self, task: Task) -> Revision | None:
        """Return the spec the task was made from; None when it has been reaped."""
        return self.revision(task.revision_id)

    def _with_versions(self, record: type[Stored], name: str) -> tuple[Stored, ...]:
        result = {object.id: object for object in self.found_by(record, "base", name_key(name))}
        if (named := self.named(record, name)) is not None:
            result[named.id] = named
        return tuple([result[id] for id in sorted(result)])

    def _in_slot_order(self, group: Group | None) -> tuple[Task, ...]:
        if group is None:
            return ()
        tasks = self.tables[_TASKS]
        return tuple([tasks[id] for id in group.in_order(self._by_slot)])

    def _by_slot(self, ids: Collection[str]) -> tuple[str, ...]:
        tasks = self.tables[_TASKS]
        if len(ids) <= SORT_BATCH_SIZE:
            return tuple([t.id for t in sorted([tasks[id] for id in ids], key=_SLOT_ORDER)])
        slots: defaultdict[int, list[Task]] = defaultdict(list)
        for id in ids:
            task = tasks[id]
            slots[task.slot].append(task)
        return tuple([task.id for slot in _sorted_in_batches(slots) for task in sorted(slots[slot], key=_SLOT_ORDER)])

    def with_changes(self, changes: Sequence[Change], *, version: int) -> "Snapshot":
        """Return the view after `changes`, whose objects get `version`. Raises the same errors as `transition`."""
        return self.step(changes, version=version)[0]

    def step(self, changes: Sequence[Change], *, version: int) -> tuple["Snapshot", tuple[Event, ...]]:
        """Like `with_changes`, but also return the events."""
        tables, events = transition(self.tables, changes, version)
        return Snapshot(tables, version), events

    def __repr__(self) -> str:
        return f"<Snapshot version={self.version} nodes={self.count('node')} tasks={self.count('task')}>"


def _sorted_in_batches(keys: Collection[K]) -> Iterable[K]:
    """Return `keys` sorted.

    Sorting a million ids in one call would hold the GIL for a second and block the event loop, even though snapshots
    and large services are processed in other threads.
    """
    if len(keys) <= SORT_BATCH_SIZE:
        return sorted(keys)
    remaining = iter(keys)
    runs: list[list[K]] = []
    while run := sorted(islice(remaining, SORT_BATCH_SIZE)):
        runs.append(run)
    return merge(*runs)
