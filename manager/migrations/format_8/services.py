"""Store with each service what its replicas keep, and which new defaults wait for its next deploy (pure)."""

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.storage.persistence import decide_keeps
from pyswarm.common.rules.tasks.servers import SERVERS_ONLY, has_served
from pyswarm.common.specs.inferred_settings import RESTART_LABEL, is_inferred
from pyswarm.common.specs.metadata_access import requested_access
from pyswarm.manager.core.tasks.deferred_defaults import BACKUPS, METADATA
from pyswarm.manager.migrations.format_8.default_backups import gains_backups
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import HOST, NONE
from pyswarm.proto.model.objects import PROJECT_LABEL, Service
from pyswarm.proto.model.routes import PROXY_NAME
from pyswarm.proto.model.spec import RestartPolicy
from pyswarm.proto.model.states import RestartCondition


def store_keeps(snapshot: Snapshot) -> Iterator[Update]:
    for service in snapshot.services():
        if (keeps := decide_keeps(service.spec)) != service.keeps:
            yield Update(replace(service, keeps=keeps))


def defer_defaults(snapshot: Snapshot) -> Iterator[Update]:
    for service in snapshot.services():
        deferred = tuple(name for name, applies in _DEFERRED.items() if applies(snapshot, service))
        if deferred != service.deferred_defaults:
            yield Update(replace(service, deferred_defaults=deferred))


def _may_lose_restarts(snapshot: Snapshot, service: Service) -> bool:
    """`up` has stored a missing `restart` as `on-failure`, so a written one cannot be told from it."""
    spec = service.spec
    has_default = spec.task_template.restart_policy == RestartPolicy(RestartCondition.ON_FAILURE)
    if PROJECT_LABEL not in spec.labels or spec.mode.is_job or not has_default or is_inferred(spec, RESTART_LABEL):
        return False
    return any(task.is_live and not has_served(task) for task in snapshot.tasks_of_service(service.id))


def _loses_metadata_access(_: Snapshot, service: Service) -> bool:
    """The proxy has no use for it. On the built-in networks `host` and `none`, nothing changes."""
    networks = {network.network_id for network in service.spec.task_template.networks}
    is_on_bridge = networks.isdisjoint((HOST, NONE))
    return is_on_bridge and service.spec.name != PROXY_NAME and requested_access(service.spec) is None


_DEFERRED: Final[Mapping[str, Callable[[Snapshot, Service], bool]]] = {
    SERVERS_ONLY: _may_lose_restarts,
    BACKUPS: gains_backups,
    METADATA: _loses_metadata_access,
}
"""By the names in core/tasks/deferred_defaults.py: whether that default would change something for a service."""
