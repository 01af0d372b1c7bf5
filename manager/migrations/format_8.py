"""Convert the services of format 7 (pure). No conversion makes a revision, so no task is replaced."""

from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.storage.persistence import decide_keeps
from pyswarm.manager.migrations.restart_counters import revisions_with_restarts, service_with_restarts
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service

_DEFERRED: Final[Mapping[str, Callable[[Snapshot, Service], bool]]] = {}
"""By the names in common/rules/deferred_defaults.py: whether that default would change something for a service."""


def convert_services(snapshot: Snapshot) -> list[Update]:
    """Return the next independent writes for the services that are not converted yet."""
    changes: list[Update] = []
    for service in snapshot.services():
        if service.keeps is None:
            revisions = revisions_with_restarts(snapshot, service)
            changes += map(Update, revisions or [_converted(snapshot, service_with_restarts(service))])
    return changes


def _converted(snapshot: Snapshot, service: Service) -> Service:
    deferred = tuple(name for name, applies in _DEFERRED.items() if applies(snapshot, service))
    return replace(service, keeps=decide_keeps(service.spec), deferred_defaults=deferred)
