"""Create and update the records of the cluster volumes that written services mount, or refuse the write (pure).

The records are part of the services' own write. manager/features/volumes/provisioning.py then gives them a node and
data.
"""

import hashlib
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from pyswarm.common.problems import raise_if_any
from pyswarm.common.rules.node_support.agent_features import CLUSTER_VOLUMES
from pyswarm.common.specs.storage.backup_labels import OFF
from pyswarm.common.specs.storage.cluster_volumes import (
    INSTALL_REMEDY,
    SYNC,
    check_has_backup_target,
    cluster_mounts,
    cluster_option_problems,
    cluster_options,
    declared_options,
    differing_group_options,
    has_cluster_mount,
    is_cluster_mount,
)
from pyswarm.common.specs.storage.volume_options import is_existing_cluster_mount, is_node_local_volume
from pyswarm.common.values.base36 import ID_LENGTH, encode_base36
from pyswarm.common.values.volume_name import check_volume_name
from pyswarm.manager.core.hooks import ResourceStep
from pyswarm.manager.core.tasks.names import node_reference
from pyswarm.manager.core.tasks.placement import satisfies
from pyswarm.manager.core.volumes.cluster_state import (
    cluster_of,
    find_cluster_volume,
    with_cluster,
)
from pyswarm.manager.core.volumes.cluster_users import ClusterUsers, is_created, named_mounts, slot_numbers
from pyswarm.manager.core.volumes.copies import without_points
from pyswarm.manager.core.volumes.data_sources import recovery_remedy
from pyswarm.manager.core.volumes.locations import VolumeLocations, name_list
from pyswarm.manager.core.volumes.records import record_for
from pyswarm.manager.features.volumes.cluster.sync_nodes import check_sync_options
from pyswarm.manager.hidden_names import mask_names
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import Mount, ServiceSpec, map_mounts, mounts_of
from pyswarm.proto.model.states import UpdateState
from pyswarm.proto.model.volumes import ClusterVolume, ManagedVolume, VolumeOperation


def cluster_volume_steps(snapshot: Snapshot, changes: Sequence[Change]) -> list[ResourceStep]:
    """Return what the services in `changes` do to cluster volumes. Raises FailedPrecondition and InvalidArgument."""
    written = (change.object for change in changes if isinstance(change, Create | Update))
    services = [obj for obj in written if isinstance(obj, Service) and mounts_of(obj.spec.task_template)]
    if not any(snapshot.count("volume") or has_cluster_mount(obj.spec.task_template) for obj in services):
        return []
    return _Deployment(snapshot, snapshot.with_changes(changes, version=snapshot.version + 1)).steps(services)


def withdraw_conversion(snapshot: Snapshot, volume: ManagedVolume, users: ClusterUsers) -> Change | None:
    """Return the change that makes a volume `local` again; None unless its conversion is pending and unneeded."""
    is_pending = volume.node_id and not (is_created(volume) or volume.copies or cluster_of(volume).conflict)
    if not is_pending or users.of(volume.name) or snapshot.ids_by(VolumeOperation, "volume", volume.name):
        return None
    if volume.backups or volume.relocated_at or volume.policy.target:
        return Update(replace(volume, cluster=None))
    return Delete("volume", volume.id, volume.version)


def with_conversions_kept(snapshot: Snapshot, service: Service, previous: ServiceSpec) -> ServiceSpec:
    """Return the spec for an automatic rollback. Converted volumes keep their driver: the directories are outdated."""
    converted = {
        mount.source: mount.volume
        for name, mount in named_mounts(snapshot, service)
        if is_cluster_mount(mount) and (volume := find_cluster_volume(snapshot, name)) and is_created(volume)
    }

    def convert(mount: Mount) -> Mount:
        is_converted = is_node_local_volume(mount) and mount.source in converted
        return replace(mount, volume=converted[mount.source], seed_image="") if is_converted else mount

    return map_mounts(previous, convert) if converted else previous


class _Deployment:
    def __init__(self, before: Snapshot, after: Snapshot) -> None:
        self._before, self._after = before, after
        # A write is judged by what it asks for: the version that it replaces must not get it refused.
        self._users = ClusterUsers(after, only_current=True)
        self._previous_users = ClusterUsers(before, only_current=True)
        self._locations = VolumeLocations(before)
        self._volumes: dict[str, ManagedVolume] = {}
        """The cluster volumes of the written services, by name, as they will be."""

    def steps(self, services: Sequence[Service]) -> list[ResourceStep]:
        mounts = [
            (service, slot, name, mount)
            for service in services
            if has_cluster_mount(service.spec.task_template)
            for slot in slot_numbers(self._after, service)
            for name, mount in cluster_mounts(service.spec.task_template, service.spec.name, slot).items()
        ]
        # A mount of type `cluster` may name a volume that another service of the same stack creates.
        for service, slot, name, mount in sorted(mounts, key=lambda entry: is_existing_cluster_mount(entry[3])):
            volume = self._volumes.get(name) or self._find_or_create(service, name, mount)
            self._volumes[name] = self._apply_mount_options(volume, service, slot, mount)

        steps = list(filter(None, map(self._step, self._volumes.values())))
        changed = {step.name for step in steps}
        for name in self._volumes:
            self._check_one_user(name)
            if name in changed or not self._has_same_set(name):
                self._check_set(name)

        has_new = not all(map(is_created, self._volumes.values()))
        return [*steps, *self._check_other_drivers(services, has_new=has_new)]

    def _has_same_set(self, name: str) -> bool:
        """Whether the volume was mounted before this write, together with the same volumes."""
        was_mounted = bool(self._previous_users.of(name))
        return was_mounted and self._users.set_of(name) == self._previous_users.set_of(name)

    def _find_or_create(self, service: Service, name: str, mount: Mount) -> ManagedVolume:
        volume = find_cluster_volume(self._before, name)
        if volume is None and is_existing_cluster_mount(mount):
            raise FailedPrecondition(
                f"service {service.spec.name}: cluster volume {name} does not exist",
                remedy=f"Create it with `pyswarm volume create -d cluster {name}`, or mount it with the type `volume` "
                "and the driver `cluster`.",
            )
        if volume is None:
            return self._with_local_data(self._new_record(service, name), service)
        if cluster_of(volume).is_removing:
            raise FailedPrecondition(
                f"service {service.spec.name}: cluster volume {name} is being removed",
                remedy="Wait until `pyswarm volume ls --cluster` no longer lists it, or use another name.",
            )
        is_first_use = not is_created(volume) and not self._previous_users.of(name)
        return self._with_local_data(volume, service) if is_first_use else volume

    def _new_record(self, service: Service, name: str) -> ManagedVolume:
        """The record of a `local` volume is taken over, so that its backups continue in the same repository."""
        check_volume_name(name)
        for local in self._before.found_by(ManagedVolume, "volume", name):
            has_copies = any(copy.point is None for copy in local.copies)
            if has_copies or local.sealed_by or self._before.ids_by(VolumeOperation, "volume", name):
                raise FailedPrecondition(
                    f"volume {name} cannot be converted while it has saved copies or an operation in progress",
                    remedy=f"See `pyswarm volume history {name}`. Delete copies with `pyswarm volume discard`.",
                )
            policy = local.policy
            target = OFF if policy.is_off else "" if policy.is_default else policy.target
            options = {"backup": target, "backup-schedule": policy.schedule, "backup-keep": policy.keep}
            return replace(
                without_points(local), cluster=ClusterVolume({key: value for key, value in options.items() if value})
            )
        # Include the store's version, so that a recreated volume does not reuse the old one's backup repository.
        digest = hashlib.sha256(f"{name} {service.id} {self._before.version}".encode()).digest()
        return ManagedVolume(encode_base36(int.from_bytes(digest[:16]), ID_LENGTH), name=name, cluster=ClusterVolume())

    def _with_local_data(self, volume: ManagedVolume, service: Service) -> ManagedVolume:
        """Record the node whose `local` volume of the same name is to be converted, if there is one."""
        name = volume.name
        location = self._locations.of(name)
        prefix = f"volume {name} cannot be converted to the driver `cluster`"
        if location is not None and self._was_custom_volume(service, name):
            raise FailedPrecondition(
                f"{prefix}: it has another driver, or options",
                remedy="Give the cluster volume another name, and copy the data with a job that mounts both.",
            )

        records = self._before.found_by(ManagedVolume, "volume", name)
        nodes = {record.node_id: record.node_name for record in records if record.node_id}
        if location is not None:
            nodes |= location.node_names
        if not nodes:
            return volume
        if len(nodes) > 1:
            raise FailedPrecondition(
                f"{prefix}: nodes {name_list(nodes.values())} each have data under that name",
                remedy="Give the cluster volume another name, and copy the data with a job that mounts both.",
            )

        ((node_id, node_name),) = nodes.items()
        node = self._before.node(node_id)
        prefix = f"{prefix}: its data is on node {node_name}"
        if node is None:
            recovery = recovery_remedy(self._before, record_for(self._before, name, node_id, node_name))
            remedy = f"{recovery} Convert it afterwards, or use another name to start empty."
            raise FailedPrecondition(f"{prefix}, which was removed", remedy=remedy)
        if CLUSTER_VOLUMES not in node.description.features:
            raise FailedPrecondition(f"{prefix}, which cannot have cluster volumes", remedy=INSTALL_REMEDY)
        if not satisfies(node, service.spec.task_template.placement.constraints):
            remedy = "Convert it first, and change the constraints in a second step."
            raise FailedPrecondition(f"{prefix}, which the service's constraints exclude", remedy=remedy)
        return replace(volume, node_id=node_id, node_name=node_name)

    def _was_custom_volume(self, service: Service, name: str) -> bool:
        """Whether the service mounted a volume of this name that is neither a cluster nor a plain `local` volume."""
        old = self._before.service(service.id)
        if old is None:
            return False
        for source, mount in named_mounts(self._before, old):
            has_options = mount.volume is not None and mount.volume.options
            if source == name and not is_cluster_mount(mount) and (has_options or not is_node_local_volume(mount)):
                return True
        return False

    def _apply_mount_options(self, volume: ManagedVolume, service: Service, slot: int, mount: Mount) -> ManagedVolume:
        """Apply what has changed in the mount, so that scaling or a new image does not undo a `volume update`."""
        if mount.volume is None or is_existing_cluster_mount(mount):
            return volume

        cluster = cluster_of(volume)
        previous = self._previous_mount(volume.name, service, slot)
        options = _three_way_merge(cluster.options, declared_options(previous), declared_options(mount))
        is_rollback = service.update_status.state is UpdateState.ROLLBACK_STARTED
        if is_rollback and cluster.device and options.get("standby") == cluster.options.get("standby") == SYNC:
            options["limit-bytes"] = cluster.options["limit-bytes"]  # a device cannot shrink

        raise_if_any(f"cluster volume {volume.name}", cluster_option_problems(options))
        check_has_backup_target(volume.name, options, stored=cluster.options)
        if options != cluster.options:
            check_sync_options(self._before, volume, options)
            volume = with_cluster(volume, conversion_error="")

        target = cluster_options(options).backup.target
        if target and target != cluster.options.get("backup") and self._before.get("target", target) is None:
            raise FailedPrecondition(
                f"service {service.spec.name}: the backup target {target} of volume {volume.name} does not exist",
                remedy="Create it with `pyswarm volume target create`, or name one of `pyswarm volume target ls`.",
            )

        previous_labels = previous.volume.labels if previous.volume else {}
        labels = _three_way_merge(cluster.labels, previous_labels, mount.volume.labels)
        return with_cluster(volume, options=options, labels=labels)

    def _previous_mount(self, name: str, service: Service, slot: int) -> Mount:
        """Return the slot's mount of the cluster volume before this write, or an empty one."""
        previous = Mount()
        if find_cluster_volume(self._before, name) is None:
            return previous
        for user in self._previous_users.of(name):
            if (user.service.id, user.slot) == (service.id, slot):
                previous = cluster_mounts(user.service.spec.task_template, service.spec.name, slot)[name]
        return previous

    def _step(self, volume: ManagedVolume) -> ResourceStep | None:
        stored = self._before.find(ManagedVolume, volume.id)
        if stored is None:
            return _volume_step(volume, "converted" if volume.node_id else "created", Create(volume))
        is_converted = stored.cluster is None or stored.node_id != volume.node_id
        action = "converted" if is_converted else "updated"
        return None if stored == volume else _volume_step(volume, action, Update(volume))

    def _check_one_user(self, name: str) -> None:
        """Reject a volume that several services mount. Jobs are exempt, because they take turns."""
        services = [user.spec.name for user in self._users.services([name]) if user.spec.replicas_max]
        if len(services) > 1:
            raise FailedPrecondition(
                f"one task at a time can use cluster volume {name}, but it would be mounted by services "
                f"{mask_names(*services)}",
                remedy="Make one a sidecar of the other, scale one to 0, or use an NFS volume.",
            )

    def _check_set(self, name: str) -> None:
        volume = self._volumes[name]
        for other_name in self._users.set_of(name):
            other = self._volumes.get(other_name) or find_cluster_volume(self._before, other_name)
            if other is None:
                continue
            prefix = f"cluster volumes {name} and {mask_names(other_name)} are mounted together"
            if keys := differing_group_options(cluster_of(volume).options, cluster_of(other).options):
                raise FailedPrecondition(
                    f"{prefix}, but differ in {', '.join(keys)}",
                    remedy="Give them the same standby, backup and snapshot options: they are copied at one instant.",
                )
            if volume.node_id and other.node_id not in ("", volume.node_id):
                target = node_reference(self._before, volume.node_id)
                raise FailedPrecondition(
                    f"{prefix}, but are on nodes {volume.node_name} and {other.node_name}",
                    remedy=f"Run `pyswarm volume move {mask_names(other_name)} --to {target}` first.",
                )

    def _check_other_drivers(self, written: Sequence[Service], *, has_new: bool) -> list[ResourceStep]:
        """Reject mounts that use a cluster volume's name with another driver, unless they cancel its conversion."""
        written_ids = {service.id for service in written}
        withdrawn: dict[str, ResourceStep] = {}
        for service in self._after.services() if has_new else written:
            for name, mount in named_mounts(self._after, service):
                stored = find_cluster_volume(self._before, name) if service.id in written_ids else None
                volume = self._volumes.get(name, stored)
                if volume is None or is_cluster_mount(mount):
                    continue
                if (change := withdraw_conversion(self._before, volume, self._users)) is None:
                    raise FailedPrecondition(
                        f"{name} is a cluster volume, but would be mounted with another driver by service "
                        f"{mask_names(service.spec.name)}",
                        remedy="Give the mount the type `cluster` or the driver `cluster`, or use another name.",
                    )
                withdrawn[name] = _volume_step(volume, "updated", change)
        return list(withdrawn.values())


def _volume_step(volume: ManagedVolume, action: str, change: Change) -> ResourceStep:
    """`action` is created, converted or updated."""
    return ResourceStep("volume", volume.id, volume.name, action, change)


def _three_way_merge(
    current: Mapping[str, str], previous: Mapping[str, str], declared: Mapping[str, str]
) -> dict[str, str]:
    retained = {key: value for key, value in current.items() if key in declared or key not in previous}
    return retained | {key: value for key, value in declared.items() if previous.get(key) != value}
