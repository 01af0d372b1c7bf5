"""Move restarts from `force_update` to `restarts`, and back (pure).

Format 7 counts a restart of a persistent service by adding 1,000,000 to its `force_update`.
"""

from collections.abc import Callable, Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.storage.persistence import is_persistent
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Service
from pyswarm.proto.model.spec import ServiceSpec, TaskSpec

_STEP: Final = 1_000_000


def separate_restarts(snapshot: Snapshot) -> Iterator[Update]:
    for revision in snapshot.revisions():
        if (converted_revision := revision_with_restarts(snapshot, revision)) != revision:
            yield Update(converted_revision)
    for service in snapshot.services():
        if (converted_service := service_with_restarts(service)) != service:
            yield Update(converted_service)


def revision_with_restarts(snapshot: Snapshot, revision: Revision) -> Revision:
    service = snapshot.service(revision.service_id)
    if service is None or not is_persistent(service.spec):
        return revision
    return replace(revision, task_template=_separated(revision.task_template))


def service_with_restarts(service: Service) -> Service:
    return _with_templates(service, _separated)


def revision_without_restarts(revision: Revision) -> Revision:
    return replace(revision, task_template=_combined(revision.task_template))


def service_without_restarts(service: Service) -> Service:
    """A service that is not persistent keeps its `restarts`, which format 7 cannot express."""
    return _with_templates(service, _combined)


def _with_templates(service: Service, convert: Callable[[TaskSpec], TaskSpec]) -> Service:
    def converted(spec: ServiceSpec) -> ServiceSpec:
        return replace(spec, task_template=convert(spec.task_template))

    if not is_persistent(service.spec):
        return service
    previous = service.previous_spec
    return replace(service, spec=converted(service.spec), previous_spec=previous and converted(previous))


def _separated(template: TaskSpec) -> TaskSpec:
    restarts, force_update = divmod(template.force_update, _STEP)
    return replace(template, force_update=force_update, restarts=template.restarts + restarts)


def _combined(template: TaskSpec) -> TaskSpec:
    return replace(template, force_update=template.force_update + _STEP * template.restarts, restarts=0)
