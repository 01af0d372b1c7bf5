"""Find the volumes that the cluster's first backup target covers (pure). policies.py gives them their policy."""

from collections.abc import Iterator

from pyswarm.common.rules.node_support.agent_features import VOLUME_JOBS
from pyswarm.common.specs.storage.backup_labels import gets_default_backups
from pyswarm.common.specs.storage.cluster_volumes import has_cluster_mount
from pyswarm.common.specs.storage.volume_options import is_cluster_mount
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.manager.core.isolation import Isolate, no_isolation
from pyswarm.manager.core.tasks.deferred_defaults import BACKUPS
from pyswarm.manager.core.tasks.task_data import data_node, data_node_id, name_in_slot, templates_in_use
from pyswarm.manager.core.volumes.cluster_users import named_mounts
from pyswarm.manager.core.volumes.locations import VolumeLocations, services_needing
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.data_locations import DataLocation, DataUse, StorageKind, UseState
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.volumes import BackupPolicy, BackupTarget, ManagedVolume


class DefaultBackups:
    """A volume is covered if any service's mount of it is. `policy` has no target while the cluster has none."""

    def __init__(self, snapshot: Snapshot, isolate: Isolate) -> None:
        self._snapshot = snapshot
        self._locations = VolumeLocations(snapshot)
        targets = snapshot.all(BackupTarget) if can_store(snapshot, "BackupPolicy.is_default") else ()
        first = min(targets, key=lambda target: (target.created_at, target.id), default=None)
        self.policy = BackupPolicy("" if first is None else first.id, is_default=True)

        self.local_volumes: set[tuple[str, str]] = set()
        """The name and the node's id of each."""
        self._cluster_volumes: set[str] = set()
        self.is_complete = first is None or self._find_volumes(isolate)
        """If a record could not be read, it may be the one that needs a volume's backups."""

    def covers(self, volume: ManagedVolume) -> bool:
        if volume.cluster is not None:
            return volume.name in self._cluster_volumes
        return (volume.name, volume.node_id) in self.local_volumes

    def _find_volumes(self, isolate: Isolate) -> bool:
        """Return whether every record could be read."""
        locations, services = list(self._snapshot.all(DataLocation)), list(self._snapshot.services())
        unread = len(locations) + len(services)
        for location in locations:
            with isolate("location", location.id, step="default backups"):
                if self._covers_copy(location):
                    self.local_volumes.add((location.name_on_node, data_node_id(self._snapshot, location.node_id)))
                unread -= 1
        for service in services:
            with isolate("service", service.id, step="default backups"):
                self._cluster_volumes.update(self._covered_cluster_volumes(service))
                unread -= 1
        return not unread

    def _covers_copy(self, location: DataLocation) -> bool:
        if location.storage.kind is not StorageKind.VOLUME or has_placeholder(location.name_on_node):
            return False
        node = data_node(self._snapshot, location.node_id)
        if node is not None and VOLUME_JOBS not in node.description.features:
            return False

        # A reader may have got an empty copy on another node than the writer's.
        latest = self._locations.of(location.storage.name)
        if latest is None or data_node_id(self._snapshot, location.node_id) not in latest.node_names:
            return False

        # The slot of a global service is removed with its node.
        uses = ((service, use) for service, use in services_needing(self._snapshot, location) if use.slot or node)
        return any(self._covers_use(service, use, location) for service, use in uses)

    def _covers_use(self, service: Service, use: DataUse, location: DataLocation) -> bool:
        if not use.has_run or use.state is UseState.OUTLIVED or _is_deferred(service):
            return False
        mounts = (mount for template in templates_in_use(self._snapshot, service) for mount in mounts_of(template))
        own = [m for m in mounts if name_in_slot(m.source, use.service_name, use.slot) == location.storage.name]
        return any(gets_default_backups(service.spec, mount) for mount in own)

    def _covered_cluster_volumes(self, service: Service) -> Iterator[str]:
        if has_cluster_mount(service.spec.task_template) and not _is_deferred(service):
            for name, mount in named_mounts(self._snapshot, service):
                if is_cluster_mount(mount) and gets_default_backups(service.spec, mount):
                    yield name


def check_backups_expire(snapshot: Snapshot, volume: ManagedVolume) -> None:
    """Raise PermissionDenied unless the volume has a policy or is about to get one. For callers other than admins."""
    if volume.policy.target or not snapshot.count("target"):
        return  # without a target, the backup is refused for that
    if volume.policy.is_off or not DefaultBackups(snapshot, no_isolation).covers(volume):
        raise PermissionDenied(
            f"only an admin may back up volume {volume.name}: it has no backup policy, so its backups never expire",
            remedy=f"Ask an admin for the backup, or to run `pyswarm volume update --backup TARGET {volume.name}`.",
        )


def _is_deferred(service: Service) -> bool:
    return BACKUPS in service.deferred_defaults
