"""The leader loop's work queue: the services and nodes that commits have made dirty, and timed rechecks (no I/O).

The cost of a commit is proportional to its events and the tasks of the nodes in them, not to the number of services.
"""

from collections import defaultdict
from dataclasses import dataclass, field

from pyswarm.manager.orchestrator.late import is_news
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit, Event
from pyswarm.manager.tasks.conditions import blocking_types
from pyswarm.proto.model.objects import Node, Revision, Service, Task


@dataclass
class Dirty:
    services: set[str] = field(default_factory=set)
    nodes: set[str] = field(default_factory=set)
    """Nodes that may have less than is reserved on them."""
    moments: dict[str, float] = field(default_factory=dict)
    """By service: when to recheck it even if nothing is written."""
    _of_all_nodes: set[str] = field(default_factory=set)
    """Services that a change of any node affects, whether or not the node has one of their tasks."""
    _held: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    """Services that wait for another one before they start, by its name."""

    def everything(self, seen: Snapshot) -> None:
        """Mark everything as dirty, for the initial pass."""
        for service in seen.services():
            self._look_at(service)
        self.services |= seen.services_with_tasks()
        self.services |= {r.service_id for r in seen.revisions()}
        self.nodes |= {node.id for node in seen.nodes()}

    def after(self, commit: Commit) -> None:
        is_place_changed = False
        for event in commit.events:
            subject = event.object
            if isinstance(subject, Service):
                self._look_at(subject, is_there=event.action != "delete")
                self._after_other(subject)
            elif isinstance(subject, Revision) or (isinstance(subject, Task) and _is_news(event)):
                self.services.add(subject.service_id)
            elif isinstance(subject, Node) and not _is_same_place(event.old, subject):
                is_place_changed = True
                self._after_node(subject, event.old, commit.snapshot)
            if self._held and isinstance(subject, Task):
                # A task's progress may matter to dependent services even if it does not to its own.
                self._after_other(commit.snapshot.service(subject.service_id))
        if is_place_changed:
            self.services |= self._of_all_nodes.union(*self._held.values())

    def _look_at(self, service: Service, *, is_there: bool = True) -> None:
        self.services.add(service.id)
        if is_there and (service.spec.mode.is_per_node or service.spec.move_config.rebalances):
            self._of_all_nodes.add(service.id)
        else:
            self._of_all_nodes.discard(service.id)
        for each in service.spec.depends_on:
            name = each.service.casefold()
            if is_there and service.hold is not None:
                self._held[name].add(service.id)
            elif name in self._held:
                self._held[name].discard(service.id)
                if not self._held[name]:
                    del self._held[name]

    def _after_other(self, service: Service | None) -> None:
        if service is not None:
            self.services |= self._held.get(service.spec.name.casefold(), set())

    def _after_node(self, node: Node, old: object, seen: Snapshot) -> None:
        if not isinstance(old, Node) or old.description.resources != node.description.resources:
            self.nodes.add(node.id)
        self.services |= {task.service_id for task in seen.tasks_of_node(node.id)}

    def due(self, now: float) -> None:
        for service_id in [s for s, moment in self.moments.items() if moment <= now]:
            del self.moments[service_id]
            self.services.add(service_id)

    def next_moment(self) -> float | None:
        return min(self.moments.values(), default=None)

    def __bool__(self) -> bool:
        return bool(self.services) or bool(self.nodes)


def _is_same_place(old: object, new: Node) -> bool:
    return isinstance(old, Node) and _as_placement_sees(old) == _as_placement_sees(new)


def _as_placement_sees(node: Node) -> tuple[object, ...]:
    return (node.spec, node.role, node.status.state, node.status.addr, node.description, blocking_types(node))


def _is_news(event: Event) -> bool:
    """Whether what happened to a task may change what is decided about its service."""
    old, new = event.old, event.object
    return event.action != "update" or not (isinstance(old, Task) and isinstance(new, Task)) or is_news(old, new)
