"""Decide what a backup of a whole stack covers, and plan it (pure).

Each set of volumes gets one operation, as with `volume backup`. A set that cannot be backed up does not hold up the
others.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.specs.storage.backup_labels import DEFAULT_LABEL, OFF, can_be_backed_up, is_opted_out
from pyswarm.common.specs.storage.volume_options import is_cluster_mount, is_named_volume
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.manager.core.ownership.volume_owners import owning_stacks
from pyswarm.manager.core.releases.history import require_stack
from pyswarm.manager.core.tasks.task_data import data_node, name_on_node
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume
from pyswarm.manager.core.volumes.cluster_users import named_mounts
from pyswarm.manager.core.volumes.locations import VolumeLocations
from pyswarm.manager.core.volumes.records import record_for
from pyswarm.manager.features.volumes import lookup
from pyswarm.manager.features.volumes.preemption import preempting
from pyswarm.manager.features.volumes.requests import back_up
from pyswarm.manager.features.volumes.sets import nodes_with_volume, tasks_using
from pyswarm.manager.store.changes import Create, NewId, Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import Mount, mounts_of
from pyswarm.proto.model.states import MountType
from pyswarm.proto.model.volumes import ManagedVolume, VolumeOperation


class SetBackup(Struct, frozen=True):
    """The backup of one set of volumes, named after its first. It has either an `operation` or an `error`."""

    volume: ManagedVolume
    operation: VolumeOperation | None = None
    paused_services: tuple[str, ...] = ()
    error: SwarmError | None = None


class StackBackup(Struct, frozen=True):
    """`left_out` says of the stack's other data why no backup is attempted."""

    plan: Plan
    sets: tuple[SetBackup, ...]
    left_out: tuple[str, ...]


def back_up_stack(
    snapshot: Snapshot,
    stack: str,
    *,
    target: str,
    authorize: Callable[[ManagedVolume, Plan], None],
    now: float,
    new_id: NewId,
) -> StackBackup:
    """Raises NotFound, and FailedPrecondition if there is no target or nothing to back up."""
    require_stack(snapshot, stack)
    volumes, left_out = _survey(snapshot, stack)
    if not volumes:
        raise FailedPrecondition(
            "; ".join([f"stack {stack} has no volume to back up", *left_out]),
            remedy="Keep its data in named volumes. `pyswarm volume backup NAME` also takes one that has opted out.",
        )
    if target or not snapshot.count("target"):
        lookup.writable_target(snapshot, target)

    plan, sets, seen_ids = Plan(), [], set[str]()
    for volume in volumes:
        if volume.id in seen_ids:
            continue
        seen_ids.update(member.id for member in lookup.whole_set(snapshot, volume))
        start = partial(back_up, volume=volume, target=target, is_live=False, now=now, new_id=new_id)
        try:
            step = preempting(snapshot, volume, start, now=now)
            authorize(volume, step)
        except SwarmError as error:
            sets.append(SetBackup(volume, error=error))
            continue
        created = (change.object for change in step.changes if isinstance(change, Create))
        operation = next(each for each in created if isinstance(each, VolumeOperation))
        sets.append(SetBackup(volume, operation, _paused_services(snapshot, operation)))
        plan += step

    done = {part.name for each in sets if each.operation is not None for part in each.operation.volumes}
    notes = tuple(note for note, name in left_out.items() if name not in done)
    return StackBackup(replace(plan, why=f"a backup of stack {stack} was requested"), tuple(sets), notes)


def _survey(snapshot: Snapshot, stack: str) -> tuple[list[ManagedVolume], dict[str, str]]:
    """Return the volumes to back up, and notes on the rest with their names: a set may still include one of those."""
    volumes: dict[str, ManagedVolume] = {}
    left_out: dict[str, str] = {}
    for service in sorted(snapshot.services_of_stack(stack), key=lambda service: service.spec.name):
        left_out |= dict.fromkeys(_unnamed_data(service), "")
        for name, mount in named_mounts(snapshot, service):
            records = _records(snapshot, name, mount)
            if reason := _reason_to_leave_out(snapshot, service, name, mount, records):
                left_out[f"volume {name} {reason}"] = name
            else:
                volumes |= {record.id: record for record in records}
    return sorted(volumes.values(), key=lambda volume: (volume.name, volume.node_name)), left_out


def _unnamed_data(service: Service) -> Iterator[str]:
    for mount in mounts_of(service.spec.task_template):
        if mount.read_only or is_named_volume(mount):
            continue
        if mount.type is MountType.BIND:
            yield f"{mount.source}, which service {service.spec.name} mounts, is a path on its node and not a volume"
        elif mount.type is MountType.VOLUME:
            yield f"the volume at {mount.target} in service {service.spec.name} has no name"


def _records(snapshot: Snapshot, name: str, mount: Mount) -> list[ManagedVolume]:
    """Return a record for each node that has data in the volume."""
    if is_cluster_mount(mount) or find_cluster_volume(snapshot, name) is not None:
        volume = find_cluster_volume(snapshot, name)
        return [volume] if volume is not None and volume.node_id else []
    nodes = VolumeLocations(snapshot).all_nodes(name) if has_placeholder(name) else nodes_with_volume(snapshot, name)
    return [record_for(snapshot, name_on_node(name, data_node(snapshot, id)), id, node) for id, node in nodes.items()]


def _reason_to_leave_out(
    snapshot: Snapshot, service: Service, name: str, mount: Mount, records: Sequence[ManagedVolume]
) -> str:
    if owning_stacks(snapshot, name) - {service.stack, ""}:
        return "belongs to another stack"
    if not can_be_backed_up(mount):
        return "has a driver or options, or ends with its task"
    if not records:
        return "has no data yet"
    if any(record.policy.target for record in records):
        return ""
    if is_opted_out(service.spec, mount):
        return f"has opted out of backups, as with the label {DEFAULT_LABEL}={OFF}"
    return "has its backups turned off" if all(record.policy.is_off for record in records) else ""


def _paused_services(snapshot: Snapshot, operation: VolumeOperation) -> tuple[str, ...]:
    tasks = tasks_using(snapshot, [part.name for part in operation.volumes], operation.source_node_id)
    services = filter(None, (snapshot.service(task.service_id) for task in tasks))
    return tuple(sorted({service.spec.name for service in services}))
