"""Refuse a spec whose service would not get the storage that it asks for, or would leave its data unawares (pure).

volumes/kept_options.py refuses to remove the options of a mounted volume, which applies to rollbacks too.
"""

import posixpath

from msgspec.structs import replace

from pyswarm.common import previous_release
from pyswarm.common.rules.storage.folder_volumes import is_folder_volume
from pyswarm.common.rules.storage.mount_claims import writes_data
from pyswarm.common.rules.storage.persistence import IMAGE_VOLUMES_LABEL, keeps_anonymous_volumes, requested_persistence
from pyswarm.common.specs.storage.replica_volumes import can_name, first_generation, replica_volumes_of
from pyswarm.common.specs.storage.volume_options import is_cluster_mount, is_named_volume
from pyswarm.common.upgrade_paths import is_earlier_release
from pyswarm.manager.core.tasks.task_data import name_in_slot
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume
from pyswarm.manager.core.volumes.kept_options import NEW_NAME_REMEDY, has_options, without_options
from pyswarm.manager.core.volumes.locations import locations_of_service, locations_of_volume, name_list
from pyswarm.manager.store.formats import NotUpgradedYet, has_older_managers
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.data_locations import DataLocation, StorageKind
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL, Service
from pyswarm.proto.model.spec import ContainerSpec, Mount, ServiceSpec, containers_of, mounts_of, named_containers
from pyswarm.proto.model.states import Persistence


def check_storage_changes(snapshot: Snapshot, service: Service | None, spec: ServiceSpec) -> None:
    """Raise FailedPrecondition. `service` is the one that `spec` updates, if there is one."""
    if service is not None:
        _check_keeps_project_folders(service, spec)
        _check_end_of_opt_out(snapshot, service, spec)
        _check_volumes_can_be_named(snapshot, service, spec)
        _check_keeps_anonymous_data(snapshot, service, spec)
    if STACK_LABEL in spec.labels:
        _check_earlier_options(snapshot, service, spec)


def _check_earlier_options(snapshot: Snapshot, service: Service | None, spec: ServiceSpec) -> None:
    """A node's volume keeps its options when the service is removed. Its record stays for as long as it does."""
    mounted = {mount.source for mount in (_named_mounts(service.spec) if service else ())}
    added = without_options(spec.task_template) - mounted
    if PROJECT_LABEL in spec.labels:
        added &= {mount.source for mount in _named_mounts(spec) if mount.volume}  # the others are external

    for location in locations_of_service(snapshot, spec.name) if added else ():
        name, kind = location.storage.name, location.storage.kind
        has_run = any(use.has_run for use in location.slots)
        if name in added and kind is StorageKind.SHARED_VOLUME and has_run and snapshot.node(location.node_id):
            raise FailedPrecondition(
                f"service {spec.name}: volume {name} on node {location.node_name} still has the driver or driver_opts "
                "of an earlier deploy, so the node would mount the old storage",
                remedy=f"{NEW_NAME_REMEDY} To stay there, restore the options.",
            )


def _check_keeps_project_folders(service: Service, spec: ServiceSpec) -> None:
    """To `stack deploy`, a project's `./data` means a path of the node, and not the volume with its data."""
    if PROJECT_LABEL not in service.spec.labels or PROJECT_LABEL in spec.labels:
        return
    written = {mount.source for mount in _named_mounts(service.spec) if writes_data(mount)}
    dropped = written - {mount.source for mount in _named_mounts(spec)}
    if folders := [name for name in dropped if is_folder_volume(name, stack=service.stack)]:
        raise FailedPrecondition(
            f"service {spec.name} would start without its data: `pyswarm up` keeps its folders in volume "
            f"{name_list(folders)}, which this deploy does not mount",
            remedy="Deploy the project with `pyswarm up`, or mount that volume with `external: true`. "
            "To start without the data, remove the service first.",
        )


def _check_end_of_opt_out(snapshot: Snapshot, service: Service, spec: ServiceSpec) -> None:
    """The nodes name the volumes of the running tasks only after this write, when a successor could start empty."""
    if IMAGE_VOLUMES_LABEL not in service.spec.labels or not keeps_anonymous_volumes(spec):
        return

    replaces_tasks = _containers_without_payloads(service.spec) != _containers_without_payloads(spec)
    if replaces_tasks and any(task.is_live for task in snapshot.tasks_of_service(service.id)):
        raise FailedPrecondition(
            f"service {spec.name} would get new tasks before the VOLUMEs of its present ones are kept",
            remedy="First deploy the removal of `x-keep-image-volumes: false` alone, which restarts nothing.",
        )


def _containers_without_payloads(spec: ServiceSpec) -> list[ContainerSpec]:
    return [replace(container, secrets=(), configs=()) for container in containers_of(spec.task_template)]


def _check_volumes_can_be_named(snapshot: Snapshot, service: Service, spec: ServiceSpec) -> None:
    """`up` sends a named mount for each `VOLUME`, which is empty unless the node has named the anonymous volume."""
    if not (previous_release.AGENTS_NAME_NO_VOLUMES and keeps_anonymous_volumes(service.spec)):
        return

    added = (volume for volume in replica_volumes_of(spec) if can_name(service.spec.task_template, volume))
    # `up --renew-anon-volumes` asks for an empty one on purpose.
    targets = [volume.target for volume in added if volume.source == first_generation(volume.source)]
    if targets and _has_run_under_previous_release(snapshot, service):
        raise NotUpgradedYet(
            f"service {spec.name} would start empty at {targets[0]}: an anonymous volume there is kept only once all "
            "managers and its node are upgraded",
            remedy="Upgrade the remaining nodes (`pyswarm node ls` shows versions), then deploy again.",
        )


def _has_run_under_previous_release(snapshot: Snapshot, service: Service) -> bool:
    """Whether a task has run whose managers or node still have that release."""
    node_ids = {task.node_id for task in snapshot.tasks_of_service(service.id) if task.status.running_at}
    nodes = list(filter(None, map(snapshot.node, node_ids)))
    if has_older_managers(snapshot):
        return bool(nodes)
    return any(is_earlier_release(node.description.engine_version) for node in nodes)


def _check_keeps_anonymous_data(snapshot: Snapshot, service: Service, spec: ServiceSpec) -> None:
    """People add a volume to protect a database's data, and that would hide the data that it has."""
    if requested_persistence(spec) is Persistence.DISPOSABLE:
        return

    for location in locations_of_service(snapshot, spec.name) if service.keeps.named_volumes else ():
        for kept in _mounted_replica_volumes(service, location):
            mount = _mount_in_place_of(kept, spec)
            if mount is not None and _starts_empty(snapshot, mount, spec.name):
                raise FailedPrecondition(
                    f"service {spec.name} would start empty: its data at {kept.target} is in volume "
                    f"{location.storage.name} on node {location.node_name}, and {mount.source} is a new volume",
                    remedy="Remove the new mount: the data is kept without it. Or mount the existing volume, with "
                    f"`name: {location.storage.name}`. To start empty, first run `pyswarm service rm {spec.name}`, "
                    "which deletes no volume.",
                )


def _mount_in_place_of(kept: ReplicaVolume, spec: ServiceSpec) -> Mount | None:
    """Return the user's mount at the volume's target. `up --renew-anon-volumes` asks for an empty one on purpose."""
    mounts = named_containers(spec.task_template).get(kept.container, ContainerSpec()).mounts
    others = (mount for mount in mounts if first_generation(mount.source) != first_generation(kept.source))
    return next((mount for mount in others if posixpath.normpath(mount.target) == kept.target), None)


def _mounted_replica_volumes(service: Service, location: DataLocation) -> list[ReplicaVolume]:
    """Return those of the service's kept anonymous volumes whose data is in this copy."""
    name, kept = service.spec.name, service.keeps.named_volumes
    slots = [use.slot for use in location.slots if use.service_name == name and use.has_run]
    return [each for each in kept if any(name_in_slot(each.source, name, n) == location.storage.name for n in slots)]


def _starts_empty(snapshot: Snapshot, mount: Mount, service_name: str) -> bool:
    """What a host folder, a device or a file server holds is unknown, and a project's folder brings its files."""
    name = name_in_slot(mount.source, service_name, 1)
    if is_cluster_mount(mount):
        is_known = find_cluster_volume(snapshot, name) is not None
    elif is_named_volume(mount) and not has_options(mount):
        is_known = bool(mount.seed_image or mount.merge_image)
    else:
        return False
    return not is_known and not any(locations_of_volume(snapshot, name))


def _named_mounts(spec: ServiceSpec) -> list[Mount]:
    return list(filter(is_named_volume, mounts_of(spec.task_template)))
