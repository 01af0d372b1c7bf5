"""The revisions from which a service's tasks may still start, and whose secrets, networks and images must stay."""

from pyswarm.common.rules.slot_health import PAUSED_UPDATES
from pyswarm.common.rules.task_waits import current_update_config
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Service, revision_id


def revisions_in_use(snapshot: Snapshot, service: Service) -> list[Revision]:
    """Return the current revision, the last working one, and those of live tasks."""
    versions = {service.spec_version, service.fallback_version}
    versions.update(task.spec_version for task in snapshot.tasks_of_service(service.id) if task.is_live)
    return [revision for revision in snapshot.revisions_of_service(service.id) if revision.spec_version in versions]


def fallback_revision(snapshot: Snapshot, service: Service) -> Revision | None:
    """Return the last working revision of a service whose update is unfinished."""
    version = service.fallback_version
    return snapshot.revision(revision_id(service.id, version)) if version else None


def is_fallback(snapshot: Snapshot, revision: Revision) -> bool:
    service = snapshot.service(revision.service_id)
    return service is not None and service.fallback_version == revision.spec_version


def active_fallback_revision(snapshot: Snapshot, service: Service) -> Revision | None:
    """Return the last working revision if new tasks get it now, so that a user may not remove what it needs.

    An ordinary update does not count: scripts for Swarm remove a secret as soon as they have submitted its replacement.
    """
    is_active = service.update_status.state in PAUSED_UPDATES or current_update_config(service).canary
    return fallback_revision(snapshot, service) if is_active else None
