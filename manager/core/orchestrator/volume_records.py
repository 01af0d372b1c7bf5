"""Record the volume location of each slot of a service, so that it outlives the task history (pure).

The scheduler (`scheduler/mounts/placement.py`) finds the location from the tasks that ran last, as long as there are
any. The history keeps only a few, and none of a removed service, so a redeployed stack finds its data through these
records.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import count, takewhile
from typing import TypeVar

from msgspec.structs import replace

from pyswarm.common.rules.host_folders import project_stack
from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.core.scheduler.mounts.placement import last_tasks_by_slot, own_volume_nodes
from pyswarm.manager.core.volumes.host_data import HostDataLocations
from pyswarm.manager.core.volumes.host_folders import used_folders
from pyswarm.manager.core.volumes.locations import (
    has_run,
    keeps_data,
    volume_location_id,
    volumes_of,
    written_directories,
)
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.kinds import Kind
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import FolderHome, HostFolder, Service, Task, VolumeHome
from pyswarm.proto.model.spec import mounts_of

_Home = TypeVar("_Home", VolumeHome, FolderHome)

REMOVED_MAX = 1_000
"""How many records of removed services' slots are kept, newest first. Some clusters create services hourly."""

FORMER_VOLUMES_MAX = 16
"""How many volumes that a slot no longer mounts stay in its record, newest first."""


def prune_volume_locations(snapshot: Snapshot, being_removed: Iterable[Service]) -> tuple[Change, ...]:
    """Return the records to delete when these services are removed, so that the store does not grow without bound."""
    names = {service.spec.name for service in being_removed}
    return (*_pruned(snapshot, "home", VolumeHome, names), *_pruned(snapshot, "folders", FolderHome, names))


def _pruned(snapshot: Snapshot, kind: Kind, record: type[_Home], being_removed: Collection[str]) -> list[Change]:
    if snapshot.count(kind) <= REMOVED_MAX:
        return []
    removed = [location for location in snapshot.all(record) if _is_orphaned(snapshot, location, being_removed)]
    removed.sort(key=lambda location: (location.updated_at, location.id))
    return [Delete(kind, location.id, location.version) for location in removed[:-REMOVED_MAX]]


def _is_orphaned(snapshot: Snapshot, location: VolumeHome | FolderHome, being_removed: Collection[str]) -> bool:
    name = location.id.rpartition(".")[0]
    return name in being_removed or snapshot.service_by_name(name) is None


def record_volume_locations(snapshot: Snapshot, service: Service) -> tuple[Change, ...]:
    """Return the changes that bring the recorded volume location of each slot up to date."""
    template = service.spec.task_template
    if not keeps_data(template):
        return tuple(_host_path_changes(snapshot, service)) if mounts_of(template) and not template.one_off else ()
    if service.spec.mode.is_per_node and len({task.node_id for task in snapshot.tasks_of_service(service.id)}) > 1:
        return ()  # all its tasks have slot 0, and a record names one node
    if not can_store(snapshot, VolumeHome.__name__):
        return ()  # older managers remain, and could not read it
    volumes = volumes_of(template)
    if template.one_off is not None and all(snapshot.found_by(VolumeHome, "volume", name) for name in volumes):
        return ()  # each has a new name, so their records would push out those of removed services
    changes: list[Change] = []
    last_tasks = last_tasks_by_slot(snapshot, service.id, volumes)
    for slot, node_id in _slot_nodes(snapshot, service, volumes, last_tasks):
        existing = snapshot.find(VolumeHome, volume_location_id(service.spec.name, slot))
        node = snapshot.node(node_id)
        if node is None:
            continue  # there is nothing new to record about a lost node
        name = node.spec.name or node.description.hostname
        location = existing if existing is not None else VolumeHome(id=volume_location_id(service.spec.name, slot))
        # Volumes that the slot no longer mounts are still on its node, for a rollback or for another service.
        former = [v for v in location.volumes if v not in volumes] if location.node_id == node.id else []
        updated = replace(
            location, node_id=node.id, hostname=name, volumes=(*sorted(volumes), *former[:FORMER_VOLUMES_MAX])
        )
        updated = _with_written_volumes(snapshot, replace(updated, host_paths=()), service, last_tasks.get(slot))
        if existing is None:
            changes.append(Create(updated))
        elif updated != existing:
            changes.append(Update(updated))
    return tuple(changes)


def record_folder_locations(snapshot: Snapshot, service: Service) -> Iterator[Change]:
    """Yield the changes that bring the `FolderHome` of each slot up to date."""
    by_slot: dict[int, dict[str, HostFolder]] = {}
    for task, folders in used_folders(snapshot, service):
        by_slot.setdefault(task.slot, {}).update({folder.path: folder for folder in folders})
    if service.spec.task_template.one_off is not None:
        homes = snapshot.found_by(FolderHome, "project", project_stack(service.spec))
        if {folder for home in homes for folder in home.folders}.issuperset(by_slot.get(1, {}).values()):
            return  # as with volumes, a one-off job records only what is new
    for slot, by_path in sorted(by_slot.items()) if by_slot and can_store(snapshot, FolderHome.__name__) else ():
        existing = snapshot.find(FolderHome, id := volume_location_id(service.spec.name, slot))
        home = existing or FolderHome(id, stack=project_stack(service.spec))
        # There is nothing new to record about a removed node. Former folders stay in the record, for a rollback.
        current = {path: folder for path, folder in by_path.items() if snapshot.node(folder.node_id) is not None}
        former = [folder for folder in home.folders if folder.path not in current]
        kept = sorted([*current.values(), *former[:FORMER_VOLUMES_MAX]], key=lambda folder: folder.path)
        if (home := replace(home, folders=tuple(kept))) != existing:
            yield Create(home) if existing is None else Update(home)


def _with_written_volumes(snapshot: Snapshot, home: VolumeHome, service: Service, last: Task | None) -> VolumeHome:
    """Update `written_volumes`. Unlike `volumes`, it omits mounted volumes that no task has created yet."""
    revision = snapshot.revision_of(last) if last is not None and has_run(last) else None
    if revision is None or not can_store(snapshot, "VolumeHome.written_volumes"):
        return home
    earlier = home.written_volumes if home.writer_id == service.id else ()
    written = written_directories(revision.task_template).union(earlier)
    mounted = sorted(written & written_directories(service.spec.task_template))
    return replace(home, writer_id=service.id if mounted else "", written_volumes=tuple(mounted))


def _host_path_changes(snapshot: Snapshot, service: Service) -> Iterator[Change]:
    if not can_store(snapshot, "VolumeHome.host_paths"):
        return
    for slot, data in sorted(HostDataLocations(snapshot, service.id, service.spec).of_last_tasks.items()):
        id, node = volume_location_id(service.spec.name, slot), snapshot.node(data.node_id)
        existing = snapshot.find(VolumeHome, id)
        # A record names only one node, and the location of the slot's former volumes takes priority.
        if node is None or (existing is not None and existing.volumes):
            continue
        home = existing or VolumeHome(id)
        home = replace(home, node_id=node.id, hostname=node_name(node), host_paths=tuple(sorted(data.paths)))
        if home != existing:
            yield Create(home) if existing is None else Update(home)


def _slot_nodes(
    snapshot: Snapshot, service: Service, volumes: frozenset[str], last_tasks: Mapping[int, Task]
) -> Iterator[tuple[int, str]]:
    """Yield each slot with the node on which it ran last, or to which a move or a restore has taken its volumes."""
    if not snapshot.count("volume"):
        yield from ((slot, task.node_id) for slot, task in sorted(last_tasks.items()))
        return
    name = service.spec.name
    recorded = takewhile(lambda slot: snapshot.find(VolumeHome, volume_location_id(name, slot)), count(1))
    for slot in sorted({*last_tasks, *recorded}):
        last: Task | None = last_tasks.get(slot)
        by_volume = own_volume_nodes(snapshot, service.spec.task_template, name, slot, last)
        node_ids = {node.node_id for node in by_volume.values()}
        # A record names one node. While the volumes are on several, it stays as it is, and is corrected when read.
        if len(node_ids) == 1 and (last is not None or _has_moved(snapshot, name, slot, node_ids, volumes)):
            yield slot, min(node_ids)


def _has_moved(snapshot: Snapshot, name: str, slot: int, node_ids: set[str], volumes: frozenset[str]) -> bool:
    """Whether a slot without tasks has data in all of `volumes`, on another node than its record says."""
    home = snapshot.find(VolumeHome, volume_location_id(name, slot))
    return home is not None and home.node_id not in node_ids and volumes.issubset(home.volumes)
