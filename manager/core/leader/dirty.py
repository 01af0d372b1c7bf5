"""The leader loop's work queue: the services and nodes that commits have made dirty, and timed rechecks (no I/O).

The cost of a commit is proportional to its events and the tasks of the nodes in them, not to the number of services.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field

from pyswarm.common.rules.storage.host_folders import awaited_folder
from pyswarm.common.rules.tasks.member_groups import is_too_large_to_guess, member_key
from pyswarm.manager.core.orchestrator.ended_files import settles_predecessor
from pyswarm.manager.core.orchestrator.revalidate import affects_decisions
from pyswarm.manager.core.orchestrator.steady_state import stays_steady
from pyswarm.manager.core.tasks.conditions import blocking_types
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit, Event
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.objects import Cluster, Node, Revision, Scale, Service, Task
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.volumes import ManagedVolume, OperationKind, VolumeOperation


@dataclass
class DirtySet:
    services: set[str] = field(default_factory=set)
    nodes: set[str] = field(default_factory=set)
    """Nodes that may be overcommitted: their reservations may exceed their resources."""
    recheck_at: dict[str, float] = field(default_factory=dict)
    """By service: when to recheck it even if nothing is written."""
    steady: set[str] = field(default_factory=set)
    """Services that were steady at their last reconciliation. Progress of their tasks does not make them dirty."""
    _depends_on_all_nodes: set[str] = field(default_factory=set)
    """Services that a change of any node affects, whether or not the node has one of their tasks."""
    _waiting_on: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    """Services that wait for a dependency before they start, by the dependency's name."""
    _member_keys: dict[str, str] = field(default_factory=dict)
    """By service, if it may be in a member group. Members wait for each other (orchestrator/members.py)."""

    def mark_all(self, snapshot: Snapshot) -> None:
        """Mark everything as dirty, for the initial pass."""
        for service in snapshot.services():
            self._mark_service(service)
        self.services |= snapshot.services_with_tasks()
        self.services |= {r.service_id for r in snapshot.revisions()}
        self.nodes |= {node.id for node in snapshot.nodes()}

    def mark_commit(self, commit: Commit) -> None:
        has_node_changed = False
        if self._member_keys:
            self._mark_members(commit)
        for event in commit.events:
            subject = event.object
            if isinstance(subject, Service):
                if isinstance(event.old, Service) and event.old.spec.depends_on:
                    self._mark_service(event.old, exists=False)  # its dependencies may have changed
                self._mark_service(subject, exists=event.action != "delete")
                self._mark_dependents(subject)
            elif isinstance(subject, Revision) or (isinstance(subject, Task) and self._affects_service(event, commit)):
                self.services.add(subject.service_id)
            elif isinstance(subject, Node) and not _is_same_for_placement(event.old, subject):
                has_node_changed = True
                self._mark_node(subject, event.old, commit.snapshot)
            elif isinstance(subject, Scale):
                self.services.add(subject.id)
            elif isinstance(subject, VolumeOperation) and (subject.holds_tasks or subject.kind is OperationKind.MOVE):
                self._mark_services_on((subject.source_node_id, subject.destination_node_id), commit.snapshot)
            elif isinstance(subject, ManagedVolume) and subject.cluster and isinstance(event.old, ManagedVolume):
                self._mark_services_on((event.old.node_id,), commit.snapshot)
            elif isinstance(subject, DataLocation):
                self._mark_users(event, commit.snapshot)
            elif isinstance(subject, Stack) and _has_ended_a_release(event.old, subject):
                self.services.update(commit.snapshot.ids_by(Service, "stack", subject.id))  # to discard their old files
            elif isinstance(subject, Cluster) and _affects_all_services(event.old, subject):
                self.services |= commit.snapshot.services_with_tasks()
            if self._waiting_on and isinstance(subject, Task):
                # A task's progress may matter to dependent services even if it does not to its own.
                self._mark_dependents(commit.snapshot.service(subject.service_id))
        if has_node_changed:
            self.services |= self._depends_on_all_nodes.union(*self._waiting_on.values())

    def _mark_members(self, commit: Commit) -> None:
        """Mark the groups of the changed tasks and services. A service that leaves its group wakes it once more."""
        service_ids = set()
        for event in commit.events:
            if isinstance(subject := event.object, Task):
                service_ids.add(subject.service_id)
            elif isinstance(subject, Service | Scale):
                service_ids.add(subject.id)

        for key in {self._member_keys[id] for id in service_ids if id in self._member_keys}:
            member_ids = commit.snapshot.ids_by(Service, "members", key)
            member = commit.snapshot.service(next(iter(member_ids), ""))
            if member is not None and not is_too_large_to_guess(member.spec, candidates=len(member_ids)):
                self.services.update(member_ids)

    def _affects_service(self, event: Event, commit: Commit) -> bool:
        """Whether a task event may change the decisions about the task's service."""
        old, new = event.old, event.object
        if event.action != "update" or not (isinstance(old, Task) and isinstance(new, Task)):
            return True
        if new.state is not old.state and settles_predecessor(new):
            return True
        if new.service_id in self.steady and stays_steady(commit.snapshot, old, new):
            return False
        if new.state is TaskState.STARTING and _has_data(commit.snapshot, new.service_id):
            return True  # it may write from now on
        return affects_decisions(old, new) or old.status.folders != new.status.folders or bool(awaited_folder(new))

    def _mark_service(self, service: Service, *, exists: bool = True) -> None:
        self.services.add(service.id)
        if exists and (service.spec.mode.is_per_node or service.spec.move_config.rebalances):
            self._depends_on_all_nodes.add(service.id)
        else:
            self._depends_on_all_nodes.discard(service.id)
        if exists and (key := member_key(service.spec)):
            self._member_keys[service.id] = key
        else:
            self._member_keys.pop(service.id, None)
        for dependency in service.spec.depends_on:
            name = dependency.service.casefold()
            if exists and service.hold is not None:
                self._waiting_on[name].add(service.id)
            elif name in self._waiting_on:
                self._waiting_on[name].discard(service.id)
                if not self._waiting_on[name]:
                    del self._waiting_on[name]

    def _mark_dependents(self, service: Service | None) -> None:
        if service is not None:
            self.services |= self._waiting_on.get(service.spec.name.casefold(), set())

    def _mark_node(self, node: Node, old: object, snapshot: Snapshot) -> None:
        if not isinstance(old, Node) or old.description.resources != node.description.resources:
            self.nodes.add(node.id)
        self.services |= {task.service_id for task in snapshot.tasks_of_node(node.id)}
        self.services |= {task.service_id for task in snapshot.found_by(Task, "prefetch", node.id)}

    def _mark_services_on(self, node_ids: Iterable[str], snapshot: Snapshot) -> None:
        """Mark the services that have tasks on these nodes."""
        for node_id in filter(None, node_ids):
            self.services |= {task.service_id for task in snapshot.tasks_of_node(node_id)}

    def _mark_users(self, event: Event, snapshot: Snapshot) -> None:
        """Mark the services whose uses of a copy have changed; all of them if only the copy has."""
        assert isinstance(event.object, DataLocation)
        uses = set(event.object.uses)
        if isinstance(event.old, DataLocation):
            uses = uses.symmetric_difference(event.old.uses) or uses
        for name, service_id in {(use.service_name, use.service_id) for use in uses if use.service_name}:
            if (service := snapshot.service_by_name(name)) is not None:
                self.services.add(service.id)
            if snapshot.ids_by(Revision, "service", service_id):
                self.services.add(service_id)  # it may be a removed one, whose tasks can be deleted now

    def mark_due(self, now: float) -> None:
        for service_id in [s for s, due_at in self.recheck_at.items() if due_at <= now]:
            del self.recheck_at[service_id]
            self.services.add(service_id)

    def next_recheck_at(self) -> float | None:
        return min(self.recheck_at.values(), default=None)

    def __bool__(self) -> bool:
        return bool(self.services) or bool(self.nodes)


def _affects_all_services(old: object, new: Cluster) -> bool:
    limit = new.spec.task_history_retention_limit
    return isinstance(old, Cluster) and old.spec.task_history_retention_limit != limit


def _has_ended_a_release(old: object, new: Stack) -> bool:
    if not isinstance(old, Stack) or old.rollout is None:
        return False
    return new.rollout is None or new.rollout.number != old.rollout.number


def _has_data(snapshot: Snapshot, service_id: str) -> bool:
    service = snapshot.service(service_id)
    return service is not None and bool(snapshot.ids_by(DataLocation, "service", service.spec.name))


def _is_same_for_placement(old: object, new: Node) -> bool:
    return isinstance(old, Node) and placement_fields(old) == placement_fields(new)


def placement_fields(node: Node) -> tuple[object, ...]:
    status = node.status
    return (
        node.spec,
        node.availability_since,
        node.role,
        status.state,
        status.addr,
        node.description,
        blocking_types(node),
    )
