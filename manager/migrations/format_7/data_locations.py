"""Derive the `DataLocation` records from what formats 1 to 6 stored (pure).

Those formats have the tasks, one `VolumeHome` and one `FolderHome` for each slot, and the time of each volume's last
move.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.manager.core.tasks.task_data import (
    MountReader,
    data_node_id,
    has_run,
    has_used,
    local_volumes,
    may_have_written,
    name_in_slot,
    new_location,
    placed_at,
)
from pyswarm.manager.core.volumes.location_draft import LocationDraft
from pyswarm.manager.migrations.format_7.reason_codes import with_task_codes
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.kinds import KIND_OF
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, DataUse, Storage, StorageKind, UseState
from pyswarm.proto.model.objects import FolderHome, HostFolder, Revision, Service, Task, VolumeHome
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.volumes import ManagedVolume

Home = VolumeHome | FolderHome


class _Sighting(NamedTuple):
    """A slot's use of storage on a node at the time `at`. It is doubtful if the task ended before it ran."""

    storage: Storage
    use: DataUse
    node_id: str
    node_name: str
    at: float
    is_doubtful: bool = False
    folder: HostFolder | None = None


def store_locations(snapshot: Snapshot) -> Iterator[Change]:
    """Make the stored records equal to the derived ones. A leader that was interrupted may have stored some."""
    if snapshot.cluster is None or snapshot.cluster.has_data_locations:
        return

    derived = _with_outlived_marked(snapshot, Snapshot.of(*_derive_locations(snapshot)))
    for location in derived.all(DataLocation):
        stored = snapshot.find(DataLocation, location.id)
        if stored is None:
            yield Create(location)
            continue
        location = replace(location, version=stored.version, created_at=stored.created_at, updated_at=stored.updated_at)
        if location != stored:
            yield Update(location)

    for stored in snapshot.all(DataLocation):
        if derived.find(DataLocation, stored.id) is None:
            yield Delete("location", stored.id)


def finish_locations(snapshot: Snapshot) -> Iterator[Change]:
    if (cluster := snapshot.cluster) and not cluster.has_data_locations:
        yield Update(replace(cluster, has_data_locations=True))


def delete_homes(snapshot: Snapshot) -> Iterator[Change]:
    homes: tuple[Home, ...] = (*snapshot.all(VolumeHome), *snapshot.all(FolderHome))
    return (Delete(KIND_OF[type(home)].name, home.id) for home in homes)


def _with_outlived_marked(snapshot: Snapshot, derived: Snapshot) -> Snapshot:
    draft = LocationDraft(snapshot, derived)
    for storage in dict.fromkeys(location.storage for location in derived.all(DataLocation)):
        draft.mark_outlived(storage)
    return derived.with_changes(draft.changes(), version=0)


def _derive_locations(snapshot: Snapshot) -> list[DataLocation]:
    by_slot: defaultdict[tuple[Storage, str, int | str], list[_Sighting]] = defaultdict(list)
    by_copy: defaultdict[tuple[Storage, str], list[_Sighting]] = defaultdict(list)
    for original in (*_in_homes(snapshot), *_in_tasks(snapshot), *_in_moves(snapshot)):
        sighting = _after_moves(snapshot, original)
        use = sighting.use
        if not use.task_id:
            by_slot[sighting.storage, use.service_name, use.slot or sighting.node_id].append(sighting)
        elif sighting is original:
            by_copy[sighting.storage, sighting.node_id].append(sighting)

    by_service: defaultdict[tuple[Storage, str], list[_Sighting]] = defaultdict(list)
    for (storage, service_name, _), sightings in by_slot.items():
        by_service[storage, service_name] += _one_per_node(sightings)
    for sightings in by_service.values():
        for sighting in _with_uncertain_replicas(snapshot, sightings):
            by_copy[sighting.storage, sighting.node_id].append(sighting)

    return [_location(snapshot, sightings) for sightings in by_copy.values()]


def _slot_of(home: Home) -> tuple[str, int]:
    service_name, _, slot = home.id.rpartition(".")
    return service_name, int(slot)


def _relocation_of(snapshot: Snapshot, volume: str, node_id: str, *, used_at: float) -> ManagedVolume | None:
    """Return the record of the data that a node had under this name at `used_at`, if it is on another node now."""
    node_ids = {node_id, data_node_id(snapshot, node_id)}
    later = [
        record
        for record in snapshot.found_by(ManagedVolume, "volume", volume)
        if used_at <= record.relocated_at
        and record.node_id not in node_ids
        and not node_ids.isdisjoint(record.former_node_ids)
    ]
    return min(later, key=lambda record: record.relocated_at, default=None)


def _services_with_mounts(snapshot: Snapshot) -> list[str]:
    ids: set[str] = set()
    for volume in snapshot.keys_of(Revision, "volume"):
        ids.update(revision.service_id for revision in snapshot.found_by(Revision, "volume", volume))
    for index in ("volume", "project"):
        for key in snapshot.keys_of(Service, index):
            ids.update(snapshot.ids_by(Service, index, key))
    return sorted(ids)


def _in_homes(snapshot: Snapshot) -> Iterator[_Sighting]:
    for home in snapshot.all(VolumeHome):
        yield from _in_volume_home(snapshot, home)
    for folder_home in snapshot.all(FolderHome):
        use = DataUse(*_slot_of(folder_home), has_run=True)
        for folder in folder_home.folders:
            storage = Storage(folder.path, StorageKind.FOLDER, folder_home.stack)
            yield _Sighting(storage, use, folder.node_id, folder.node_name, folder_home.updated_at, folder=folder)


def _in_volume_home(snapshot: Snapshot, home: VolumeHome) -> Iterator[_Sighting]:
    service_name, slot = _slot_of(home)
    service = snapshot.service_by_name(service_name)
    spec = ServiceSpec(name=service_name) if service is None else service.spec
    writer_id = home.writer_id or ("" if service is None else service.id)
    use = DataUse(service_name, slot, writer_id, is_job=spec.mode.is_job)
    place = home.node_id, home.hostname, home.updated_at

    is_written = local_volumes(spec.task_template, service_name, slot)
    for source in home.volumes:
        name = name_in_slot(source, service_name, slot)
        of_volume = replace(use, is_read_only=not is_written.get(name, True), has_run=source in home.written_volumes)
        yield _Sighting(Storage(name), of_volume, *place)
    for path in home.host_paths:
        yield _Sighting(Storage(path, StorageKind.HOST_PATH), replace(use, has_run=True), *place)


def _in_tasks(snapshot: Snapshot) -> Iterator[_Sighting]:
    """Yield a sighting for the slot of each task that may have written, oldest first, and one for each unended task."""
    mounts = MountReader(snapshot)
    for service_id in _services_with_mounts(snapshot):
        for task in map(with_task_codes, snapshot.tasks_of_service(service_id)):
            if not task.node_id or task.state < TaskState.ASSIGNED:
                continue
            for storage, use in mounts.of_task(task):
                yield from _of_task(task, storage, replace(use, has_run=has_used(task, storage)))


def _of_task(task: Task, storage: Storage, use: DataUse) -> Iterator[_Sighting]:
    sighting = _Sighting(storage, use, task.node_id, "", placed_at(task), is_doubtful=not use.has_run)
    if storage.kind is StorageKind.FOLDER:
        report = next((folder for folder in task.status.folders if folder.path == storage.name), None)
        sighting = sighting._replace(folder=report, at=inf if task.is_live else task.updated_at)
    if not task.state.is_terminal:
        yield sighting
    if may_have_written(task, storage):
        yield sighting._replace(use=replace(use, task_id=""))


def _in_moves(snapshot: Snapshot) -> Iterator[_Sighting]:
    for volume in snapshot.all(ManagedVolume):
        is_local = volume.cluster is None or not volume.cluster.epoch
        if volume.relocated_at and is_local:
            yield _Sighting(Storage(volume.name), DataUse(), volume.node_id, volume.node_name, inf)


def _after_moves(snapshot: Snapshot, sighting: _Sighting) -> _Sighting:
    moved = _relocation_of(snapshot, sighting.storage.name, sighting.node_id, used_at=sighting.at)
    return sighting if moved is None else sighting._replace(node_id=moved.node_id, node_name=moved.node_name)


def _one_per_node(of_slot: Sequence[_Sighting]) -> Iterator[_Sighting]:
    """The slot's data is where it last ran. If it only failed, and on several nodes, any of them may have it."""
    certain = [sighting for sighting in of_slot if not sighting.is_doubtful]
    by_node: dict[str, _Sighting] = {}
    for sighting in (*of_slot, *certain):
        earlier = by_node.get(sighting.node_id, sighting)
        by_node[sighting.node_id] = sighting._replace(
            node_name=sighting.node_name or earlier.node_name, folder=sighting.folder or earlier.folder
        )

    for node_id, sighting in by_node.items():
        if certain:
            yield _with_state(sighting, UseState.CURRENT if node_id == certain[-1].node_id else UseState.LEFT)
        else:
            yield _with_state(sighting, UseState.CURRENT if len(by_node) == 1 else UseState.UNCERTAIN)


def _with_uncertain_replicas(snapshot: Snapshot, of_service: Sequence[_Sighting]) -> Sequence[_Sighting]:
    """If replicas have written one name on several nodes, only their tasks show which of them was the last."""
    if len({sighting.node_id for sighting in of_service if _is_replica_volume(sighting)}) < 2:
        return of_service
    service = snapshot.service_by_name(of_service[0].use.service_name)
    tasks = () if service is None else snapshot.tasks_of_service(service.id)
    if any(task.desired_state < TaskState.REMOVE and (has_run(task) or task.attempt) for task in tasks):
        return of_service
    return [_with_state(each, UseState.UNCERTAIN) if _is_replica_volume(each) else each for each in of_service]


def _is_replica_volume(sighting: _Sighting) -> bool:
    use = sighting.use
    is_writing_replica = use.slot > 0 and not use.is_job and not use.is_read_only
    return sighting.storage.kind is StorageKind.VOLUME and is_writing_replica and use.state is UseState.CURRENT


def _with_state(sighting: _Sighting, state: UseState) -> _Sighting:
    return sighting._replace(use=replace(sighting.use, state=state))


def _location(snapshot: Snapshot, of_copy: Sequence[_Sighting]) -> DataLocation:
    of_copy = sorted(of_copy, key=lambda sighting: sighting.at)
    node_name = max(sighting.node_name for sighting in of_copy)
    location = replace(
        new_location(snapshot, of_copy[0].storage, of_copy[0].node_id, node_name),
        tasks=tuple(sighting.use for sighting in of_copy if sighting.use.task_id),
        slots=tuple(sighting.use for sighting in of_copy if not sighting.use.task_id),
    )
    for folder in filter(None, (sighting.folder for sighting in of_copy)):
        is_created = location.is_created or folder.is_created
        location = replace(location, folder_state=folder.state or location.folder_state, is_created=is_created)
    return location
