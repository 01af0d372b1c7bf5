"""Decide whether a release calls for a restore point, what that covers, and how long the release waits for it (pure).

A release only records that it waits, in `Rollout.data`. manager/features/restore_points has the nodes take the point.
"""

from collections.abc import Collection, Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import RESTORE_POINTS
from pyswarm.common.rules.storage.mount_claims import has_writable_mount, writes_data
from pyswarm.common.specs.start_dependencies import awaited_steps
from pyswarm.common.specs.storage.image_mounts import without_seeds
from pyswarm.common.specs.storage.restore_points import POINT_LABEL, limit_of
from pyswarm.common.specs.storage.volume_options import is_cluster_mount, is_node_local_volume
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.manager.core.operations.defaults import restricting_users
from pyswarm.manager.core.ownership.last_images import differs_from_last_images
from pyswarm.manager.core.ownership.volume_names import VolumeUse
from pyswarm.manager.core.ownership.volume_owners import owning_stacks
from pyswarm.manager.core.releases.history import status_of, with_status
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.task_data import name_in_slot
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume, has_hung_disk, is_healthy
from pyswarm.manager.core.volumes.cluster_users import is_created, slot_numbers
from pyswarm.manager.core.volumes.locations import locations_of_service, locations_of_volume, node_of
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.conditions import DISK_FULL, DISK_LOW, INODES_EXHAUSTED
from pyswarm.proto.model.data_locations import StorageKind, UseState
from pyswarm.proto.model.objects import DOCKER_RUNTIME, Service
from pyswarm.proto.model.releases import (
    DataStep,
    DataWork,
    PointVolume,
    Release,
    RestorePoint,
    Rollout,
    Stack,
    release_id,
)
from pyswarm.proto.model.spec import Mount, ServiceSpec, container_images_of, mounts_of

VOLUMES_MAX: Final = 64
"""Of one point. A global service has a volume on every node."""

WAIT_SECONDS_MIN: Final = 60.0
WAIT_BYTES_PER_SECOND: Final = 100 << 20
"""A release waits for its point as long as a disk this fast needs for the largest limit, on top of the minimum."""


def plan_point(snapshot: Snapshot, release: Release, rollout: Rollout) -> RestorePoint | None:
    """Return the point that a release is to take, without an id. A rollback takes none, because it is urgent."""
    stack = snapshot.stack(release.stack) or Stack(release.stack)
    if not can_store(snapshot, "Release"):
        return None  # until all managers are upgraded, `stack deploy` makes no release
    if rollout.is_rollback or not _may_change_data(snapshot, stack, release, rollout):
        return None
    volumes = [_with_omission(snapshot, release, volume) for volume in _stack_data(snapshot, release)]
    if len(volumes) > VOLUMES_MAX:
        volumes.sort(key=lambda volume: bool(volume.omission))
        rest = PointVolume(f"{len(volumes) - VOLUMES_MAX} more", omission=f"a point has at most {VOLUMES_MAX} volumes")
        volumes[VOLUMES_MAX:] = [rest]
    return RestorePoint(release=running_release(stack), volumes=tuple(volumes)) if volumes else None


def predict_point(snapshot: Snapshot, release: Release, rollout: Rollout) -> RestorePoint | None:
    """Only a node knows whether a volume fits, so a plan repeats what it has answered last time."""
    point, stack = plan_point(snapshot, release, rollout), snapshot.stack(release.stack)
    last = next((status.point for status in reversed(stack.history) if status.point), None) if stack else None
    if point is None or last is None:
        return point

    refusals = {(v.name, v.node_id, v.limit_bytes): v.omission for v in last.volumes if v.copy_id and v.omission}
    volumes = (
        replace(v, omission=v.omission or refusals.get((v.name, v.node_id, v.limit_bytes), "")) for v in point.volumes
    )
    return replace(point, volumes=tuple(volumes))


def with_point(stack: Stack, point: RestorePoint, *, now: float) -> Stack:
    """Have the release that has just begun wait for its point, if that covers anything."""
    assert stack.rollout is not None
    point = replace(point, volumes=tuple(replace(v, is_attempted=not v.omission) for v in point.volumes))
    if point.covered:
        stack = replace(stack, rollout=replace(stack.rollout, data=DataWork(DataStep.POINT.value, since=now)))
    return with_status(stack, stack.current, point=point)


def point_deadline(stack: Stack, rollout: Rollout) -> float:
    """A point may use up a third of the release's timeout."""
    point = status_of(stack, rollout.number).point or RestorePoint()
    limit_bytes = max((volume.limit_bytes for volume in point.covered), default=0)
    seconds = WAIT_SECONDS_MIN + limit_bytes / WAIT_BYTES_PER_SECOND
    return rollout.data.since + min(seconds, rollout.options.timeout_seconds / 3 or seconds)


def end_point(stack: Stack, *, now: float) -> Stack:
    """Let the release go on. The volumes whose nodes have not answered are not covered."""
    rollout = stack.rollout
    assert rollout is not None
    point = status_of(stack, rollout.number).point
    assert point is not None

    late = f"its node had not copied it after {now - rollout.data.since:.0f} s"
    volumes = tuple(v if v.copy_id or v.omission else replace(v, omission=late) for v in point.volumes)
    stack = replace(stack, rollout=replace(rollout, data=DataWork()))
    return with_status(stack, rollout.number, point=replace(point, volumes=volumes, taken_at=now))


def node_omission(snapshot: Snapshot, node_id: str) -> str:
    """Return why a node cannot take a point now, or ""."""
    node = snapshot.node(node_id)
    if node is None or is_lost(node):
        return "its node is down"
    if node.description.runtime == DOCKER_RUNTIME:
        return "its node uses Docker Engine"
    if RESTORE_POINTS not in node.description.features:
        return "its node has yet to be upgraded"
    if has_hung_disk(snapshot, node_id):
        return "its node's disk does not respond"
    return "its node is short of disk space" if is_short_of_space(snapshot, node_id) else ""


def is_short_of_space(snapshot: Snapshot, node_id: str) -> bool:
    node = snapshot.node(node_id)
    conditions = node.status.conditions if node is not None else ()
    return any(condition.type in (DISK_LOW, DISK_FULL, INODES_EXHAUSTED) for condition in conditions)


def exceeds_disk_quota(snapshot: Snapshot, stack: str) -> bool:
    return any(user.exceeds_disk_quota for user in restricting_users(snapshot, stack))


def is_shared(snapshot: Snapshot, stack: str, volume: str) -> bool:
    """Whether a restore would take back another stack's data."""
    return bool(stacks_of_volume(snapshot, volume) - {stack})


def stacks_of_volume(snapshot: Snapshot, volume: str) -> set[str]:
    """Return the stacks that own or write a volume, "" for a service outside any."""
    uses = (use for location in locations_of_volume(snapshot, volume) for use in location.uses)
    writers = (snapshot.service_by_name(use.service_name) for use in uses if not use.is_read_only)
    return {*owning_stacks(snapshot, volume), *(service.stack for service in writers if service)}


def new_images(snapshot: Snapshot, release: Release, rollout: Rollout) -> Iterator[tuple[Service, ServiceSpec]]:
    """Yield the services with data to which a release gives another image, and their new specs."""
    for spec in _applied_specs(release, rollout):
        service = snapshot.service_by_name(spec.name)
        if service is None or not has_writable_mount(service.spec.task_template):
            continue
        if container_images_of(service.spec.task_template) != container_images_of(spec.task_template):
            yield service, spec


def one_time_steps(specs: Collection[ServiceSpec]) -> frozenset[str]:
    return awaited_steps(list(specs)) | {spec.name for spec in specs if spec.mode.is_job and spec.schedule is None}


def running_release(stack: Stack) -> int:
    """The current release may be one that has yet to apply its first stage."""
    status = stack.status_of(stack.current)
    return stack.baseline.number if status is not None and not status.stage and stack.baseline else stack.current


def _may_change_data(snapshot: Snapshot, stack: Stack, release: Release, rollout: Rollout) -> bool:
    if any(new_images(snapshot, release, rollout)):
        return True
    if not snapshot.services_of_stack(stack.id):
        return differs_from_last_images(snapshot, stack.id, release.services)

    running = snapshot.find(Release, release_id(stack.id, running_release(stack)))
    recorded = {spec.name: spec for spec in (running.services if running else ())}
    steps = one_time_steps(release.services)
    applied_steps = (spec for spec in _applied_specs(release, rollout) if spec.name in steps)
    return any(_is_changed_step(snapshot, spec, recorded.get(spec.name)) for spec in applied_steps)


def _is_changed_step(snapshot: Snapshot, spec: ServiceSpec, recorded: ServiceSpec | None) -> bool:
    """A release also records steps that it has not run, as a rollback does. The service has the image that ran."""
    service = snapshot.service_by_name(spec.name)
    if service is None or recorded is None:
        return True
    has_other_image = container_images_of(service.spec.task_template) != container_images_of(spec.task_template)
    return has_other_image or without_seeds(recorded.task_template) != without_seeds(spec.task_template)


def _applied_specs(release: Release, rollout: Rollout) -> list[ServiceSpec]:
    names = set(rollout.services).difference(rollout.kept)
    return [spec for spec in release.services if spec.name in names]


def _stack_data(snapshot: Snapshot, release: Release) -> list[PointVolume]:
    """Return what a stack's services write. Of several services that mount a volume, the lowest limit counts."""
    volumes: dict[tuple[str, str], PointVolume] = {}
    # After `down`, the services of the release find the volumes that those of their names have left.
    services = snapshot.services_of_stack(release.stack) or [Service("", spec=spec) for spec in release.services]
    for service in services:
        mounts = mounts_of(service.spec.task_template) if service.spec.task_template.one_off is None else ()
        for mount in filter(writes_data, mounts):
            for volume in _data_of_mount(snapshot, service, mount, _new_limit(release, service, mount)):
                other = volumes.get((volume.name, volume.node_id), volume)
                volumes[volume.name, volume.node_id] = min(volume, other, key=lambda v: (not v.omission, v.limit_bytes))
    return [volumes[key] for key in sorted(volumes)]


def _new_limit(release: Release, service: Service, mount: Mount) -> int:
    """A label counts already for the release that brings it."""
    spec = next((spec for spec in release.services if spec.name == service.spec.name), service.spec)
    return limit_of(spec, next((each for each in mounts_of(spec.task_template) if each.source == mount.source), mount))


def _data_of_mount(snapshot: Snapshot, service: Service, mount: Mount, limit_bytes: int) -> Iterator[PointVolume]:
    omission = "" if limit_bytes else f"it has the label {POINT_LABEL}=off"
    if is_cluster_mount(mount):
        for slot in slot_numbers(snapshot, service) or [1]:
            record = find_cluster_volume(snapshot, name_in_slot(mount.source, service.spec.name, slot))
            if record is not None and is_created(record):
                yield PointVolume(record.name, record.node_id, record.node_name, omission=omission)
    elif is_node_local_volume(mount) and not (mount.volume and mount.volume.options):
        for name, node_id, node_name in _local_copies(snapshot, service, mount):
            yield PointVolume(name, node_id, node_name, limit_bytes=limit_bytes, omission=omission)
    else:
        yield PointVolume(mount.source, omission="it is a host path, or a volume with a driver or options")


def _local_copies(snapshot: Snapshot, service: Service, mount: Mount) -> Iterator[tuple[str, str, str]]:
    name = service.spec.name
    for location in locations_of_service(snapshot, name):
        if location.storage.kind is not StorageKind.VOLUME or has_placeholder(location.name_on_node):
            continue
        uses = (use for use in location.uses if use.service_name == name and use.state is UseState.CURRENT)
        if any(use.has_run and name_in_slot(mount.source, name, use.slot) == location.storage.name for use in uses):
            yield location.name_on_node, *node_of(snapshot, location)


def _with_omission(snapshot: Snapshot, release: Release, volume: PointVolume) -> PointVolume:
    if volume.omission:
        return volume
    quotas = [user.spec.disk_quota_bytes for user in restricting_users(snapshot, release.stack)]
    limit_bytes = min([volume.limit_bytes, *(max(quota // 2, 1) for quota in quotas if quota)])
    omission = _volume_omission(snapshot, release, volume) or node_omission(snapshot, volume.node_id)
    return replace(volume, limit_bytes=limit_bytes, omission=omission)


def _volume_omission(snapshot: Snapshot, release: Release, volume: PointVolume) -> str:
    if is_shared(snapshot, release.stack, volume.name):
        return "it also belongs to a service outside the stack"
    if exceeds_disk_quota(snapshot, release.stack):
        return "the stack is over its disk quota"

    record = find_cluster_volume(snapshot, volume.name)
    if record is not None:
        return "" if is_healthy(snapshot, record) else "it cannot be used now"
    mounts = (mount for spec in release.services for mount in mounts_of(spec.task_template) if is_cluster_mount(mount))
    use = VolumeUse(volume.name, "", read_only=False)
    is_converted = any(VolumeUse(mount.source, "", read_only=False).may_be(use) for mount in mounts)
    return "it becomes a cluster volume" if is_converted else ""
