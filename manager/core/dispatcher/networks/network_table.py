"""Incrementally update the views of all networks and of the routing mesh from store events (pure).

Events only identify the objects to check. Each object's old contribution is computed from the previous snapshot and its
new one from the current snapshot (contribution.py), so nothing but its endpoints is cached for a task. A task whose
service has neither networks nor ingress ports costs one set lookup.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, repeat
from operator import attrgetter
from typing import Final

from msgspec import Struct

from pyswarm.common.rules.tasks.slot_health import is_ready
from pyswarm.manager.core.dispatcher.networks.contribution import MESH, Contribution, of_attachment, of_entry, of_task
from pyswarm.manager.core.dispatcher.networks.mesh import accepts_ipv6, engine_node_of, has_mesh, needs_mesh_view
from pyswarm.manager.core.dispatcher.networks.slot_names import SlotNames
from pyswarm.manager.core.dispatcher.networks.topics import Topics
from pyswarm.manager.core.dispatcher.networks.views import (
    is_placed,
    possible_service_ids,
    reachable_peer,
    service_entries,
    settings_of,
)
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.removals import waiting_revision
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.networks import PROXY_NETWORK_ID
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Attachment, Cluster, Network, Node, Revision, Service, Task
from pyswarm.proto.model.routes import PROXY_NAME
from pyswarm.proto.model.states import TaskState

_role_settings = attrgetter(
    "spec.mesh_nodes", "spec.data_path_port", "format", "is_data_path_plain", "plain_until", "key_generation"
)

EMPTY_COMMIT_COST: Final = 10
"""The fixed cost of replaying a commit, where loading one object or applying one event costs 1."""


class StoppingTask(Struct, frozen=True):
    """A running task that is to stop, and the topics through which it received connections."""

    task: Task
    topics: tuple[str, ...]


@dataclass
class _AffectedIds:
    networks: set[str] = field(default_factory=set)
    services: set[str] = field(default_factory=set)
    nodes: set[str] = field(default_factory=set)
    tasks: set[str] = field(default_factory=set)
    attachments: set[str] = field(default_factory=set)


class NetworkTable:
    """`topics` reflect `snapshot`. The table is empty until `fill` has run to completion."""

    def __init__(self) -> None:
        self.snapshot = Snapshot()
        self.topics = Topics()
        self._lost: set[str] = set()
        self._slot_names = SlotNames()
        self._networked_services: Counter[str] = Counter()
        """By service: how many of its revisions have networks, or ports in ingress mode."""
        self._waiting_services: set[str] = set()
        """Removed services that still run for their dependents. Any commit may take their names or addresses."""

    def callers(self, topic_ids: Collection[str], service_id: str) -> set[str]:
        """Return the nodes that a stopping task of this service waits for. It does not wait for lost nodes."""
        callers = self.topics.callers((id for id in topic_ids if id != PROXY_NETWORK_ID), service_id)
        if PROXY_NETWORK_ID in topic_ids and (proxy := self.snapshot.service_by_name(PROXY_NAME)) is not None:
            # Only the proxy can open connections on that network.
            callers.update(task.node_id for task in self.snapshot.tasks_of_service(proxy.id) if is_placed(task))
        return callers - self._lost

    def fill(self, snapshot: Snapshot) -> Iterator[StoppingTask | None]:
        """Load the whole snapshot. Yields after each object so that other work can run: its StoppingTask, or None."""
        previous, self.snapshot = self.snapshot, snapshot
        for network in snapshot.all(Network):
            self.topics.open(network.id, settings_of(network))
            yield None
        for node in snapshot.nodes():
            self._sync_node(previous, node.id)
            yield None
        for service in snapshot.services():
            self._sync_service(previous, service.id)
            yield None
        for revision in snapshot.revisions():
            self._count_revision(revision, 1)
            if revision.removal is not None:
                self._sync_service(previous, revision.service_id)
            yield None
        for attachment in snapshot.all(Attachment):
            self.topics.swap(None, of_attachment(snapshot, attachment.id))
            yield None
        for service_id in sorted(self._networked_services):
            for task_id in snapshot.ids_by(Task, "service", service_id):
                contribution = of_task(snapshot, task_id)
                self._swap_task(task_id, None, contribution)
                yield _as_stopping(snapshot.task(task_id), contribution)

    def follow(self, events: Iterable[Event], snapshot: Snapshot) -> list[StoppingTask]:
        """Apply the commit that produced `snapshot`. Return the serving tasks that the commit stops."""
        previous, self.snapshot = self.snapshot, snapshot
        affected = self._affected_by(events)
        for network_id in sorted(affected.networks):
            if (network := snapshot.find(Network, network_id)) is not None:
                self.topics.open(network_id, settings_of(network))
        for node_id in sorted(affected.nodes):
            self._sync_node(previous, node_id)
        for service_id in sorted(affected.services | self._waiting_services):
            self._sync_service(previous, service_id)
        for attachment_id in sorted(affected.attachments):
            self.topics.swap(of_attachment(previous, attachment_id), of_attachment(snapshot, attachment_id))
        stops = [stop for task_id in sorted(affected.tasks) if (stop := self._sync_task(previous, task_id))]
        for network_id in sorted(affected.networks):
            if snapshot.find(Network, network_id) is None:
                self.topics.close(network_id)
        return stops

    def replay(
        self, commits: Sequence[tuple[Sequence[Event], Snapshot]], snapshot: Snapshot
    ) -> Iterator[StoppingTask | None]:
        """Load `snapshot` as `fill` does, but by replaying the `commits` (events and result) that led to it.

        A node that the previous leader updated to one of these commits then needs only the later changes.
        """
        stopping: set[str] = set()
        for stop in self.fill(commits[0][1] if commits else snapshot):
            if stop is not None:
                stopping.add(stop.task.id)
            yield None
        for events, result in commits[1:]:
            self.topics.end_steps()
            stopping.update(stop.task.id for stop in self.follow(events, result))
            yield from repeat(None, len(events) + EMPTY_COMMIT_COST)
        self.snapshot = snapshot
        for task_id in sorted(stopping):
            yield _as_stopping(snapshot.task(task_id), of_task(snapshot, task_id))

    # -- the objects that an event affects

    def _affected_by(self, events: Iterable[Event]) -> _AffectedIds:
        affected = _AffectedIds()
        tasks: list[Event] = []
        for event in events:
            if event.kind == "task":
                tasks.append(event)
            else:
                self._add_affected(affected, event)
        # Runs after this commit's revisions were counted. If one was deleted, its service may no longer be networked.
        if self._networked_services or affected.services:
            aliased_task_ids = self._slot_names.task_ids
            for event in tasks:
                task = event.object
                assert isinstance(task, Task)
                is_networked = task.service_id in self._networked_services or task.service_id in affected.services
                if is_networked and (_affects_views(event) or task.id in aliased_task_ids):
                    affected.tasks.add(task.id)
                if is_networked and task.identity is not None:
                    affected.tasks.update((task.id, *self._sharing_addresses(task)))
        return affected

    def _sharing_addresses(self, task: Task) -> list[str]:
        """Return the ids of the tasks that have one of this task's addresses too. Only one of them has the route."""
        return [id for address in task.addresses for id in self.snapshot.ids_by(Task, "address", address)]

    def _add_affected(self, affected: _AffectedIds, event: Event) -> None:
        snapshot, changed = self.snapshot, event.object
        old, new = (changed, None) if event.action == "delete" else (event.old, changed)
        if isinstance(changed, Service):
            affected.services.add(changed.id)
        elif isinstance(changed, Attachment):
            affected.attachments.add(changed.id)
        elif isinstance(changed, Revision):
            self._count_revision(new, 1)
            self._count_revision(old, -1)
            if _is_networked(old) or _is_networked(new):
                affected.services.add(changed.service_id)
                affected.tasks.update(self._tasks_of(changed))
        elif isinstance(changed, Node):
            affected.nodes.add(changed.id)
            if _node_view_fields(old) != _node_view_fields(new):
                affected.attachments.update(snapshot.ids_by(Attachment, "node", changed.id))
                if self._networked_services:
                    tasks = snapshot.tasks_of_node(changed.id)
                    affected.tasks.update(task.id for task in tasks if task.service_id in self._networked_services)
        elif isinstance(changed, Network):
            if not (isinstance(old, Network) and new is not None and settings_of(old) == settings_of(changed)):
                affected.networks.add(changed.id)
                affected.services.update(possible_service_ids(snapshot, changed.id))
                affected.attachments.update(snapshot.ids_by(Attachment, "network", changed.id))
                revisions = snapshot.found_by(Revision, "network", changed.id)
                affected.tasks.update(chain.from_iterable(map(self._tasks_of, revisions)))
        elif isinstance(changed, Cluster) and changes_data_path_roles(event):
            affected.nodes.update(node.id for node in snapshot.nodes())

    def _tasks_of(self, revision: Revision) -> list[str]:
        tasks = self.snapshot.tasks_of_service(revision.service_id)
        return [task.id for task in tasks if task.spec_version == revision.spec_version]

    def _count_revision(self, revision: Object | None, delta: int) -> None:
        if isinstance(revision, Revision) and _is_networked(revision):
            self._networked_services[revision.service_id] += delta
            if not self._networked_services[revision.service_id]:
                del self._networked_services[revision.service_id]

    # -- applying the change of one object

    def _sync_node(self, previous: Snapshot, node_id: str) -> None:
        node = self.snapshot.node(node_id)
        if node is not None and is_lost(node):
            self._lost.add(node_id)
        else:
            self._lost.discard(node_id)
        old, new = of_entry(previous, node_id), of_entry(self.snapshot, node_id)
        if old != new:
            self.topics.swap(old, new)

    def _sync_service(self, previous: Snapshot, service_id: str) -> None:
        old, new = previous.service(service_id), self.snapshot.service(service_id)
        self.topics.swap_service(service_entries(previous, service_id), service_entries(self.snapshot, service_id))
        self.topics.count_publishers(_publishes(new) - _publishes(old))
        if new is None and waiting_revision(self.snapshot, service_id) is not None:
            self._waiting_services.add(service_id)
        else:
            self._waiting_services.discard(service_id)

    def _sync_task(self, previous: Snapshot, task_id: str) -> StoppingTask | None:
        old, new = of_task(previous, task_id), of_task(self.snapshot, task_id)
        if old == new:
            return None
        self._swap_task(task_id, old, new)
        old_task = previous.task(task_id)
        return _as_stopping(self.snapshot.task(task_id), new) if old_task is not None and is_ready(old_task) else None

    def _swap_task(self, task_id: str, old: Contribution | None, new: Contribution | None) -> None:
        if (old is None or old.slot is None) and (new is None or new.slot is None):
            self.topics.swap(old, new)
        else:
            for swap in self._slot_names.swap(task_id, old, new):
                self.topics.swap(*swap)
        self.topics.count_publishers(_is_in_mesh(new) - _is_in_mesh(old))


def changes_data_path_roles(event: Event) -> bool:
    """Whether a cluster event may change any node's role in the data path."""
    old, new = event.old, event.object
    if not isinstance(old, Cluster) or not isinstance(new, Cluster):
        return True
    return _role_settings(old) != _role_settings(new)


def _as_stopping(task: Task | None, contribution: Contribution | None) -> StoppingTask | None:
    if task is None or contribution is None or task.is_wanted:
        return None
    if contribution.peer is None and contribution.engine_node is None:
        return None
    is_reachable = task.state is TaskState.RUNNING and not task.status.is_shut
    return StoppingTask(task, contribution.topics) if is_reachable else None


def _affects_views(event: Event) -> bool:
    """Whether a task event may change a view. Most steps of a task's startup do not."""
    old, new = event.old, event.object
    if event.action != "update" or not isinstance(old, Task) or not isinstance(new, Task):
        return True
    return _task_view_fields(old) != _task_view_fields(new)


def _task_view_fields(task: Task) -> tuple[object, ...]:
    return (is_placed(task), is_ready(task), task.node_id, task.slot, task.spec_version, task.addresses)


def _node_view_fields(node: Object | None) -> tuple[object, ...]:
    if not isinstance(node, Node):
        return ()
    description = node.description
    return (
        reachable_peer(node),
        has_mesh(node),
        accepts_ipv6(node),
        description.hostname,
        description.platform,
        description.runtime,
        engine_node_of(node),
    )


def _is_networked(revision: Object | None) -> bool:
    if not isinstance(revision, Revision):
        return False
    return bool(revision.task_template.networks or needs_mesh_view(revision.task_template, revision.ports))


def _publishes(service: Service | None) -> bool:
    return service is not None and needs_mesh_view(service.spec.task_template, service.ports)


def _is_in_mesh(contribution: Contribution | None) -> bool:
    return contribution is not None and MESH in contribution.topics
