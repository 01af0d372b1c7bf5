"""Store with a service what its replicas keep (pure). common/rules/storage/persistence.py has the rule."""

from msgspec.structs import replace

from pyswarm.common.rules.storage.persistence import decide_keeps, discards_anonymous_volumes
from pyswarm.manager.core.tasks.managed_objects import is_managed
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service


def names_volumes(snapshot: Snapshot, service: Service) -> bool:
    """Whether the nodes are to name the anonymous volumes of the service's tasks."""
    is_excluded = discards_anonymous_volumes(service.spec) or service.spec.mode.is_job or is_managed(service.spec)
    return service.keeps.volumes and not is_excluded and can_store(snapshot, "Task.keeps_volumes")


def with_keeps(service: Service) -> Service:
    """Decide again, for a new spec."""
    return replace(service, keeps=decide_keeps(service.spec))
