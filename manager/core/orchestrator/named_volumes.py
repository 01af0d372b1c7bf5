"""Make the anonymous volumes that nodes have named a part of their service (pure).

The mounts are added to the spec and to the existing revisions, so no task is replaced. From then on the scheduler,
moves and backups treat them like any other volume.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.common.rules.storage.persistence import discards_anonymous_volumes, keeps_anonymous_volumes
from pyswarm.common.rules.tasks.slot_history import attempts_by_slot
from pyswarm.common.specs.storage.replica_volumes import (
    added_volumes,
    can_name,
    replica_volumes_of,
    with_added_volumes,
    without_added_volumes,
)
from pyswarm.manager.core.tasks.keeps import names_volumes, with_keeps
from pyswarm.manager.core.volumes.location_draft import LocationDraft
from pyswarm.manager.core.volumes.locations import locations_of_service
from pyswarm.manager.store.changes import Change, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import UseState
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.objects import PROJECT_LABEL, Service, Task
from pyswarm.proto.model.spec import ContainerSpec, ServiceSpec, map_containers
from pyswarm.proto.model.states import TaskState


def with_named_volumes(snapshot: Snapshot, spec: ServiceSpec) -> ServiceSpec:
    """Return a client's spec with the volumes that the service has, or that a removed one of its name has left."""
    if spec.mode.is_job:
        return spec
    if discards_anonymous_volumes(spec):
        return replace(spec, task_template=without_added_volumes(spec.task_template))

    stored = snapshot.service_by_name(spec.name)
    if PROJECT_LABEL in spec.labels:
        return spec if stored is None else _with_volumes_of_project(spec, stored.spec)

    volumes = [] if stored is None else list(replica_volumes_of(stored.spec))
    if keeps_anonymous_volumes(spec):
        volumes += _recorded_volumes(snapshot, spec)
    return _with_volumes(spec, volumes)


def add_reported_volumes(snapshot: Snapshot, service: Service) -> Plan:
    """This comes before any other decision, or a task's successor could start on another node without its data."""
    reporters = [task for task in _tasks(snapshot, service) if _has_unknown_volumes(snapshot, task)]
    if not reporters:
        return Plan()
    volumes = [volume for task in reporters for volume in task.status.named_volumes]
    changes = add_mounts(snapshot, service, volumes)

    # A task that has ended meanwhile would never be listed on its copies.
    draft = LocationDraft(snapshot.with_changes(changes, version=snapshot.version + 1))
    for task in reporters:
        for storage, use in draft.mounts.of_task(task):
            if use.replica_volume in task.status.named_volumes:
                draft.at(storage, task.node_id).tasks.setdefault(task.id, use)
    return Plan((*changes, *draft.changes()), why="its anonymous volumes have got names")


def add_mounts(snapshot: Snapshot, service: Service, volumes: Sequence[ReplicaVolume]) -> list[Change]:
    previous = service.previous_spec and _with_volumes(service.previous_spec, volumes)
    changed = with_keeps(replace(service, spec=_with_volumes(service.spec, volumes), previous_spec=previous))
    changes: list[Change] = [Update(changed)]
    for revision in snapshot.revisions_of_service(service.id):
        template = with_added_volumes(revision.task_template, volumes)
        if template != revision.task_template:
            changes.append(Update(replace(revision, task_template=template)))
    return changes


def ask_for_names(snapshot: Snapshot, service: Service) -> Plan:
    """Have the volumes of existing tasks named, after an upgrade or once a single replica is left."""
    changes = tuple(Update(replace(task, keeps_volumes=True)) for task in _unasked_tasks(snapshot, service))
    return Plan(changes, why="its replicas keep their anonymous volumes" if changes else "")


def awaits_names(snapshot: Snapshot, service: Service) -> bool:
    """Whether one of the two functions above has something to write."""
    has_reports = any(_has_unknown_volumes(snapshot, task) for task in _tasks(snapshot, service))
    return has_reports or bool(_unasked_tasks(snapshot, service))


def _unasked_tasks(snapshot: Snapshot, service: Service) -> list[Task]:
    """In a slot without a live task, the last one that has run has the files."""
    tasks = _tasks(snapshot, service)
    if all(task.keeps_volumes for task in tasks):
        return []

    with_files: list[Task] = []
    for attempts in attempts_by_slot(service, tasks):
        ended = [task for task in attempts if task.status.running_at and task.desired_state < TaskState.REMOVE]
        with_files += [task for task in attempts if task.is_live] or ended[-1:]
    return [task for task in with_files if not task.keeps_volumes]


def _tasks(snapshot: Snapshot, service: Service) -> Sequence[Task]:
    return snapshot.tasks_of_service(service.id) if names_volumes(snapshot, service) else ()


def _has_unknown_volumes(snapshot: Snapshot, task: Task) -> bool:
    revision = snapshot.revision_of(task) if task.status.named_volumes else None
    return revision is not None and any(can_name(revision.task_template, new) for new in task.status.named_volumes)


def _recorded_volumes(snapshot: Snapshot, spec: ServiceSpec) -> list[ReplicaVolume]:
    """Those that were mounted last come first. A global service's have no slot in their names, and others do."""
    uses = (use for location in locations_of_service(snapshot, spec.name) for use in location.uses)
    own = [use for use in uses if use.service_name == spec.name and use.state is not UseState.LEFT]
    own.sort(key=lambda use: use.was_unmounted)
    return [use.replica_volume for use in own if use.replica_volume and bool(use.slot) != spec.mode.is_per_node]


def _with_volumes_of_project(spec: ServiceSpec, stored: ServiceSpec) -> ServiceSpec:
    """`up` sends the mounts that it can foresee, and may drop them. Those that the managers have added stay."""
    added = added_volumes(stored.task_template)
    sources = {volume.source for volume in added}

    def without_foreseen(container: ContainerSpec) -> ContainerSpec:
        return replace(container, mounts=tuple(mount for mount in container.mounts if mount.source not in sources))

    if not added:
        return spec
    task = map_containers(without_added_volumes(spec.task_template), without_foreseen)
    return replace(spec, task_template=with_added_volumes(task, added))


def _with_volumes(spec: ServiceSpec, volumes: Sequence[ReplicaVolume]) -> ServiceSpec:
    return replace(spec, task_template=with_added_volumes(spec.task_template, volumes)) if volumes else spec
