"""The tasks of a service that a decision may read: all but its history (pure)."""

from collections.abc import Collection

from pyswarm.common.rules.tasks.slot_history import without_history
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task


def current_tasks(snapshot: Snapshot, service: Service) -> Collection[Task]:
    """Return them by slot, then age."""
    return without_history(service, snapshot.tasks_of_service(service.id))
