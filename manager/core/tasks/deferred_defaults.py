"""New defaults that could stop a running service or cost money, and so wait for its next deploy (pure).

The migration lists them in `Service.deferred_defaults`. Until then, the plan, `why` and an alert show these texts.
Ports need no entry there: a service's public ports show whether the default has reached them.
"""

from collections.abc import Mapping
from typing import Final

from pyswarm.common.rules.tasks.servers import SERVERS_ONLY
from pyswarm.common.specs.metadata_access import METADATA_LABEL, requested_access
from pyswarm.common.specs.port_notices import describe_ports_left_open
from pyswarm.common.specs.storage.backup_labels import gets_default_backups
from pyswarm.proto.model.networks import MetadataAccess
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import mounts_of

BACKUPS: Final = "backups"
METADATA: Final = "metadata-blocked"

DESCRIPTIONS: Final[Mapping[str, str]] = {
    SERVERS_ONLY: "it is not restarted when it fails, unless its file sets `restart:`, "
    "or it has passed a health check or listened on a port",
    BACKUPS: "its volumes are backed up daily to the cluster's first backup target, unless it has the label "
    "com.pyswarm.backup=off",
    METADATA: f"it cannot reach a cloud's metadata service, unless it has the label {METADATA_LABEL}=true",
}
"""By name: what changes. Each continues the phrase "from its next deploy on,"."""


def describe_deferred_defaults(service: Service) -> list[str]:
    texts = [*(DESCRIPTIONS[name] for name in noticeable_defaults(service)), describe_ports_left_open(service)]
    return [f"from its next deploy on, {text}" for text in texts if text]


def noticeable_defaults(service: Service) -> list[str]:
    return [name for name in service.deferred_defaults if _changes_something(name, service)]


def metadata_access_of(service: Service, *, is_upgrading: bool = False) -> MetadataAccess:
    """While the cluster `is_upgrading`, the migration has not deferred the default yet."""
    if (requested := requested_access(service.spec)) is not None:
        return requested
    is_deferred = is_upgrading or METADATA in service.deferred_defaults
    return MetadataAccess.KEPT if is_deferred else MetadataAccess.DENIED


def _changes_something(name: str, service: Service) -> bool:
    if name == BACKUPS:
        # They are deferred before the nodes have said whether a service has anonymous volumes. Many have none.
        return any(gets_default_backups(service.spec, mount) for mount in mounts_of(service.spec.task_template))
    if name == METADATA:
        return requested_access(service.spec) is None
    return True
