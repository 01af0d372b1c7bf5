"""Move the restarts that format 7 counts in `force_update` to `restarts` (pure).

A service's revisions come first. Until the service itself is converted, the orchestrator reads both forms alike.
"""

from msgspec.structs import replace

from pyswarm.manager.core.legacy.restart_steps import with_restarts_apart
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Service
from pyswarm.proto.model.spec import ServiceSpec


def revisions_with_restarts(snapshot: Snapshot, service: Service) -> list[Revision]:
    """Return the converted form of the revisions that do not have it yet."""
    converted = []
    for revision in snapshot.revisions_of_service(service.id):
        template = with_restarts_apart(service, revision.task_template)
        if template != revision.task_template:
            converted.append(replace(revision, task_template=template))
    return converted


def service_with_restarts(service: Service) -> Service:
    def converted(spec: ServiceSpec) -> ServiceSpec:
        return replace(spec, task_template=with_restarts_apart(service, spec.task_template))

    previous = service.previous_spec
    return replace(service, spec=converted(service.spec), previous_spec=previous and converted(previous))
