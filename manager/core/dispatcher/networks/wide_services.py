"""Find the nodes whose only tasks on a network belong to one *wide* service, which runs on very many nodes (pure).

Keeping n nodes current on each other's replicas takes n messages for every change, which makes a rolling update of such
a service quadratic. But a *replica-only* node runs no client of the service, unless the service calls itself. So the
service's changes reach these nodes in the background, and its stopping tasks do not wait for them. Other changes and
other nodes are not affected.
"""

from collections.abc import Callable, Set
from dataclasses import dataclass, field
from typing import Final

WIDE_SERVICE_NODES: Final = 500
"""A service is wide if it has tasks on more nodes than this. Sending a message to this many takes half a second."""


@dataclass
class _WideService:
    replica_only: set[str]
    deferred: set[str] = field(default_factory=set)
    """The nodes that were not woken for a change of this service."""


class WideServices:
    """The wide services of one topic. `references` returns how many tasks, attachments and entry roles make a node
    subscribe to the topic.
    """

    __slots__ = ("_references", "_tasks", "_wide")

    def __init__(self, references: Callable[[str], int]) -> None:
        self._references = references
        self._tasks: dict[str, dict[str, int]] = {}
        """The number of tasks, by service and node."""
        self._wide: dict[str, _WideService] = {}

    def __bool__(self) -> bool:
        return bool(self._wide)

    def replica_only_nodes(self, service_id: str) -> Set[str]:
        """Return the nodes that have nothing but this service on the topic; none unless the service is wide."""
        wide = self._wide.get(service_id)
        return frozenset() if wide is None else wide.replica_only

    def count(self, node_id: str, service_id: str, delta: int) -> Set[str]:
        """Apply a change in a node's references. `service_id` is "" unless a task caused the change.

        Return the nodes to wake because their updates may no longer be deferred.
        """
        woken: set[str] = set()
        if service_id:
            tasks = self._tasks.setdefault(service_id, {})
            if count := tasks.get(node_id, 0) + delta:
                tasks[node_id] = count
            else:
                del tasks[node_id]
            if len(tasks) <= WIDE_SERVICE_NODES and service_id in self._wide:
                woken = self._wide.pop(service_id).deferred
            elif len(tasks) > WIDE_SERVICE_NODES and service_id not in self._wide:
                self._wide[service_id] = _WideService({id for id in tasks if tasks[id] == self._references(id)})
            if not tasks:
                del self._tasks[service_id]
        for id, wide in self._wide.items():
            if self._tasks[id].get(node_id) == self._references(node_id):
                wide.replica_only.add(node_id)
                continue
            wide.replica_only.discard(node_id)
            if node_id in wide.deferred:
                wide.deferred.remove(node_id)
                woken.add(node_id)
        return woken

    def split(self, up_to_date: set[str], service_id: str) -> tuple[set[str], set[str]]:
        """Return the nodes to wake now for a change of this service, and those to wake in the background."""
        deferred = up_to_date & self.replica_only_nodes(service_id)
        woken = up_to_date - deferred
        for id, wide in self._wide.items():
            if id == service_id:
                wide.deferred |= deferred
            else:
                woken |= wide.deferred
                wide.deferred.clear()
        return woken, deferred
