"""Which volumes of a backup target a caller sees, and whose files the caller may read (pure)."""

from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.services import ServiceRules
from pyswarm.manager.features.backups.target_contents import TargetVolume, record_of
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ContainerSpec, Mount, ServiceSpec, TaskSpec
from pyswarm.proto.model.states import MountType


def is_visible(rights: Rights, snapshot: Snapshot, volume: TargetVolume) -> bool:
    """Whether the caller may see a volume. Removed volumes are hidden from scoped users, as their stack is unknown."""
    return rights.scope is None or (
        record_of(snapshot, volume) is not None and rights.scope.has_volume(snapshot, volume.name)
    )


def check_may_read_files(rights: Rights, snapshot: Snapshot, volume: TargetVolume) -> None:
    """Raise PermissionDenied unless the caller could read the volume itself, by mounting it in a new service."""
    if rights.is_admin:
        return
    if record_of(snapshot, volume) is None:
        reason = "the volume was removed"
    else:
        container = ContainerSpec("reader", mounts=(Mount(MountType.VOLUME, volume.name, "/data", read_only=True),))
        reader = Service("", spec=ServiceSpec("reader", task_template=TaskSpec(container)))
        reason = next(
            (violation.message for violation in ServiceRules(rights, snapshot).write_refusals(None, reader)), ""
        )
    if reason:
        raise PermissionDenied(
            f"only an admin may read the files in the backups of volume {volume.name}: {reason}",
            remedy="Ask an admin to restore the file.",
        )


def check_may_read_backup(rights: Rights, snapshot: Snapshot, volume: TargetVolume, *, created_at: float) -> None:
    """A repository is named after a volume and its node, so it may have backups of a removed volume of that name."""
    record = record_of(snapshot, volume)
    if not rights.is_admin and (record is None or created_at < record.created_at):
        raise PermissionDenied(
            f"only an admin may read the files in this backup: it is of an earlier volume named {volume.name}",
            remedy="Ask an admin to restore the file.",
        )
