"""Find the services of format 7 whose volumes an existing backup target would begin to cover (pure)."""

from pyswarm.common.rules.storage.persistence import keeps_anonymous_volumes
from pyswarm.common.specs.storage.backup_labels import gets_default_backups
from pyswarm.common.specs.storage.cluster_volumes import has_backup_options
from pyswarm.manager.core.volumes.cluster_users import named_mounts
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import PROJECT_LABEL, Service
from pyswarm.proto.model.volumes import ManagedVolume


def gains_backups(snapshot: Snapshot, service: Service) -> bool:
    """A target that is created after the upgrade covers every service at once."""
    if not snapshot.count("target"):
        return False
    if keeps_anonymous_volumes(service.spec) and PROJECT_LABEL not in service.spec.labels:
        return True  # the upgrade names them later, if it has any

    names = (name for name, mount in named_mounts(snapshot, service) if gets_default_backups(service.spec, mount))
    return not all(_has_own_policy(snapshot, name) for name in names)


def _has_own_policy(snapshot: Snapshot, name: str) -> bool:
    records = snapshot.found_by(ManagedVolume, "volume", name)
    return bool(records) and all(
        has_backup_options(record.cluster.options) if record.cluster is not None else record.policy.target
        for record in records
    )
