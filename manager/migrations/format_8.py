"""Convert the services of format 7 (pure). No conversion makes a revision, so no task is replaced."""

from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.storage.persistence import decide_keeps
from pyswarm.common.rules.tasks.servers import has_served
from pyswarm.common.specs.inferred_settings import RESTART_LABEL, is_inferred
from pyswarm.manager.core.tasks.deferred_defaults import BACKUPS
from pyswarm.manager.migrations.default_backups import gains_backups
from pyswarm.manager.migrations.restart_counters import revisions_with_restarts, service_with_restarts
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import PROJECT_LABEL, Service
from pyswarm.proto.model.spec import RestartPolicy
from pyswarm.proto.model.states import RestartCondition


def _may_lose_restarts(snapshot: Snapshot, service: Service) -> bool:
    """`up` has stored a missing `restart` as `on-failure`, so a written one cannot be told from it."""
    spec = service.spec
    has_default = spec.task_template.restart_policy == RestartPolicy(RestartCondition.ON_FAILURE)
    if PROJECT_LABEL not in spec.labels or spec.mode.is_job or not has_default or is_inferred(spec, RESTART_LABEL):
        return False
    return any(task.is_live and not has_served(task) for task in snapshot.tasks_of_service(service.id))


_DEFERRED: Final[Mapping[str, Callable[[Snapshot, Service], bool]]] = {
    "restart-servers-only": _may_lose_restarts,
    BACKUPS: gains_backups,
}
"""By the names in core/tasks/deferred_defaults.py: whether that default would change something for a service."""


def convert_services(snapshot: Snapshot) -> list[Update]:
    """Return the next independent writes for the services that are not converted yet."""
    changes: list[Update] = []
    for service in snapshot.services():
        if service.keeps is None:
            revisions = [Update(revision) for revision in revisions_with_restarts(snapshot, service)]
            changes += revisions or [Update(_converted(snapshot, service_with_restarts(service)))]
    return changes


def _converted(snapshot: Snapshot, service: Service) -> Service:
    deferred = tuple(name for name, applies in _DEFERRED.items() if applies(snapshot, service))
    return replace(service, keeps=decide_keeps(service.spec), deferred_defaults=deferred)
