"""Remove the seeds of data volumes once they are filled, so that no image keeps the uploaded data (pure)."""

from collections.abc import Collection

from msgspec.structs import replace

from pyswarm.manager.core.operations.cluster_images import remove_unused_images
from pyswarm.manager.core.operations.services import changed_service
from pyswarm.manager.core.releases.history import releases_of
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec, map_mounts, mounts_of


def drop_used_seeds(snapshot: Snapshot, stack: str, volumes: Collection[str]) -> list[Change]:
    """No task restarts. The stack's releases lose the seeds too, so that a rollback does not ask for their images."""
    services = snapshot.services_of_stack(stack) if volumes else []
    mounts = (mount for service in services for mount in mounts_of(service.spec.task_template))
    seeds = {mount.source: mount.seed_image for mount in mounts if mount.seed_image and mount.source in volumes}
    filled = seeds.keys() & _filled_volumes(snapshot, services) if seeds else set()
    if not filled:
        return []

    changes: list[Change] = []
    for service in services:
        if (spec := _without_seeds(service.spec, filled)) != service.spec:
            changes += changed_service(snapshot, service, spec, rollback=False)
    for release in releases_of(snapshot, stack):
        if (specs := tuple(_without_seeds(spec, filled) for spec in release.services)) != release.services:
            changes.append(Update(replace(release, services=specs)))

    after = snapshot.with_changes(changes, version=snapshot.version + 1)
    return [*changes, *remove_unused_images(after, stack, {seeds[volume] for volume in filled})]


def _filled_volumes(snapshot: Snapshot, services: Collection[Service]) -> set[str]:
    """Return the volumes with which a task has run, except those of global services: each new node fills its own."""
    tasks = (task for service in services for task in snapshot.tasks_of_service(service.id) if task.status.running_at)
    revisions = {revision.id: revision for revision in map(snapshot.revision_of, tasks) if revision is not None}
    used = {mount.source for revision in revisions.values() for mount in mounts_of(revision.task_template)}

    per_node = (service.spec for service in services if service.spec.mode.is_per_node)
    return used - {mount.source for spec in per_node for mount in mounts_of(spec.task_template)}


def _without_seeds(spec: ServiceSpec, volumes: Collection[str]) -> ServiceSpec:
    return map_mounts(spec, lambda mount: replace(mount, seed_image="") if mount.source in volumes else mount)
