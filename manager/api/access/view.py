"""The part of the cluster that a scoped user sees: a filtered snapshot, and a filter for events (pure).

Read methods run unchanged on the filtered snapshot, so other stacks are "not found" and match no prefix. It is built
from the objects that are known to be visible: a new kind is absent until it is added here.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.core.ownership.references import spec_of_revision
from pyswarm.manager.store.kinds import Kind
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.tables import Tables, positions_of
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import (
    STACK_LABEL,
    Attachment,
    ClusterImage,
    Config,
    Network,
    Node,
    Revision,
    Scale,
    Secret,
    Service,
    Task,
)
from pyswarm.proto.model.releases import Release, Stack
from pyswarm.proto.model.spec import images_of
from pyswarm.proto.model.volumes import ManagedVolume

_SHARED_KINDS: Final[tuple[Kind, ...]] = ("cluster", "node", "target")
"""Kinds that are not filtered. Backup targets are needed to compute backup health, but are never returned."""


def view_of(snapshot: Snapshot, rights: Rights) -> Snapshot:
    """Return the snapshot without other stacks. For a scoped user this scans all objects except nodes and tasks."""
    if rights.scope is None:
        return snapshot
    tables = list(Snapshot.of(*_visible_objects(snapshot, rights.scope)).tables)
    for position in (position for kind in _SHARED_KINDS for position in positions_of(kind)):
        tables[position] = snapshot.tables[position]
    return Snapshot(Tables(tables), snapshot.version)


def _visible_objects(snapshot: Snapshot, scope: Scope) -> Iterator[Object]:
    services = [service for service in snapshot.services() if scope.owns(service)]
    revisions = [revision for revision in snapshot.revisions() if _is_revision_visible(snapshot, scope, revision)]
    service_ids = {service.id for service in services} | {revision.service_id for revision in revisions}
    tasks = {task.id: task for id in service_ids for task in snapshot.tasks_of_service(id)}
    images = {image for service in services for image in images_of(service.spec.task_template)}
    yield from services
    yield from (scale for scale in snapshot.all(Scale) if scale.id in service_ids)
    yield from revisions
    yield from tasks.values()
    yield from filter(scope.can_see, snapshot.secrets())
    yield from filter(scope.can_see, snapshot.configs())
    yield from filter(scope.can_see, snapshot.all(Network))
    yield from (stack for stack in snapshot.stacks() if scope.has_stack(stack.id))
    yield from (release for release in snapshot.all(Release) if scope.has_stack(release.stack))
    yield from _visible_locations(snapshot, scope)
    yield from (volume for volume in snapshot.all(ManagedVolume) if scope.has_volume(snapshot, volume.name))
    yield from (attachment for attachment in snapshot.all(Attachment) if attachment.container_id in tasks)
    for image in snapshot.all(ClusterImage):
        if scope.has_stack(image.stack) or image.id in images or (not image.stack and image.name in images):
            yield image


def _visible_locations(snapshot: Snapshot, scope: Scope) -> Iterator[DataLocation]:
    """Yield the copies that the scope's services have used, without the uses of other services."""
    for location in snapshot.all(DataLocation):
        if location.storage.stack:
            if scope.has_stack(location.storage.stack):
                yield location
            continue

        names = {use.service_name for use in location.uses if use.service_name}
        names = {name for name in names if scope.has_service(snapshot, name)}
        if location.is_relocated and scope.has_volume(snapshot, location.name_on_node):
            names.add("")
        if names:
            tasks = tuple(use for use in location.tasks if use.service_name in names)
            slots = tuple(use for use in location.slots if use.service_name in names)
            yield replace(location, tasks=tasks, slots=slots)


def _is_revision_visible(snapshot: Snapshot, scope: Scope, revision: Revision) -> bool:
    """Whether a revision is visible. If its service was removed, both its name and its stack label must match."""
    if (service := snapshot.service(revision.service_id)) is not None:
        return scope.owns(service)
    stack = spec_of_revision(snapshot, revision).labels.get(STACK_LABEL, "")
    return scope.has_name(revision.service_name) and scope.has_stack(stack)


class EventFilter:
    """Filters the commits of one stream.

    A task is deleted after its service and together with its revision. Nothing then identifies its stack, so the filter
    remembers the services that it has seen.
    """

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self._service_ids: set[str] = set()

    def visible(self, events: Sequence[Event], snapshot: Snapshot) -> tuple[Event, ...]:
        """Return the events of one commit that are visible in the scope; `snapshot` is the state after it."""
        for event in events:
            if isinstance(event.object, Revision) and _is_revision_visible(snapshot, self._scope, event.object):
                self._service_ids.add(event.object.service_id)
            elif isinstance(event.object, Service) and event.action == "delete":
                remember = self._service_ids.add if self._scope.owns(event.object) else self._service_ids.discard
                remember(event.object.id)
        return tuple(self._without_history(event) for event in events if self._is_visible(event.object, snapshot))

    def _without_history(self, event: Event) -> Event:
        """Drop the old state of an object that was just moved into the scope, since that belonged to another stack."""
        is_moved = isinstance(event.old, Service | Secret | Config) and not self._scope.can_see(event.old)
        return replace(event, old=None) if is_moved else event

    def _is_visible(self, subject: Object | None, snapshot: Snapshot) -> bool:
        match subject:
            case Node():
                return True
            case Service() | Secret() | Config() | Network():
                return self._scope.can_see(subject)
            case Stack():
                return self._scope.has_stack(subject.id)
            case ManagedVolume():
                return self._scope.has_volume(snapshot, subject.name)
            case Revision():
                return _is_revision_visible(snapshot, self._scope, subject)
            case Scale():
                return self._is_visible(snapshot.service(subject.id), snapshot)
            case Task():
                return self._is_task_visible(subject, snapshot)
            case Attachment():
                network, task = snapshot.find(Network, subject.network_id), snapshot.task(subject.container_id)
                return self._is_visible(network, snapshot) and self._is_visible(task, snapshot)
        return False

    def _is_task_visible(self, task: Task, snapshot: Snapshot) -> bool:
        service = snapshot.service(task.service_id)
        owner = service or snapshot.revision_of(task)
        if owner is not None and self._is_visible(owner, snapshot):
            self._service_ids.add(task.service_id)
        elif service is not None:
            self._service_ids.discard(task.service_id)
        return task.service_id in self._service_ids
