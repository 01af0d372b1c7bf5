"""Write the `VolumeHome` and `FolderHome` records of formats 2 to 6, until they are converted (pure).

An older manager may lead again and relies on them, and volumes.py derives the new records from them.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.host_data import host_data_paths, written_folders
from pyswarm.common.rules.storage.host_folders import data_folders, project_stack, protected_folders
from pyswarm.common.template.placeholders import expand_placeholders
from pyswarm.manager.core.legacy.volumes import Home, are_locations_stored, relocation_of, slot_of
from pyswarm.manager.core.tasks.task_data import (
    data_node,
    data_node_id,
    has_run,
    may_have_written,
    name_in_slot,
    placed_at,
    volumes_of,
    written_directories,
)
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import Storage
from pyswarm.proto.model.objects import FolderHome, HostFolder, Node, Service, Task, VolumeHome
from pyswarm.proto.model.spec import TaskSpec, mounts_of
from pyswarm.proto.model.volumes import ManagedVolume

FORMER_VOLUMES_MAX: Final = 16
"""How many volumes or folders that a slot no longer mounts stay in its record."""


def record_homes(snapshot: Snapshot, service: Service) -> Iterator[Change]:
    template = service.spec.task_template
    if not mounts_of(template) or not can_store(snapshot, VolumeHome.__name__):
        return
    homes = _volume_homes(snapshot, service) if volumes_of(template) else _host_path_homes(snapshot, service)
    yield from _writes(snapshot, homes)
    yield from _writes(snapshot, _folder_homes(snapshot, service))


def adopt_into_homes(snapshot: Snapshot, service: Service, source: str, nodes: Mapping[int, Node]) -> Iterator[Change]:
    """Record that each slot has the volume on its node."""
    for slot, node in nodes.items():
        home = _home(snapshot, service, slot)
        others = home.volumes if home.node_id == node.id else ()
        if slot and source not in others:
            adopted = replace(home, node_id=node.id, hostname=node_name(node), volumes=(source, *others))
            yield from _writes(snapshot, [adopted])


def remove_from_homes(snapshot: Snapshot, name: str, node_id: str) -> Iterator[Change]:
    for home in snapshot.found_by(VolumeHome, "volume", name):
        if data_node_id(snapshot, _present_node(snapshot, home, name)[0]) != node_id:
            continue
        sources = tuple(source for source in home.volumes if _name_in(home, source) != name)
        nodes = {_present_node(snapshot, home, source) for source in sources}
        if not sources:
            yield Delete("home", home.id, home.version)
        elif len(nodes) == 1:
            # A write stamps the record, after which earlier moves no longer apply to it.
            ((id, hostname),) = nodes
            written = tuple(source for source in home.written_volumes if source in sources)
            yield Update(replace(home, node_id=id, hostname=hostname, volumes=sources, written_volumes=written))


def last_use_at(snapshot: Snapshot, volume: ManagedVolume) -> float:
    """Return the earliest time that a move may record. An earlier leader's clock may have been ahead of this one's."""
    if are_locations_stored(snapshot):
        return 0.0
    times = [placed_at(task) for task in snapshot.tasks_of_node(volume.node_id)]
    times += [home.updated_at for home in snapshot.found_by(VolumeHome, "node", volume.node_id)]
    return max(times, default=0.0)


def all_homes(snapshot: Snapshot) -> Iterator[Home]:
    yield from snapshot.all(VolumeHome)
    yield from snapshot.all(FolderHome)


def visible_homes(
    snapshot: Snapshot, has_service: Callable[[str], bool], has_stack: Callable[[str], bool]
) -> Iterator[Home]:
    yield from (home for home in snapshot.all(VolumeHome) if has_service(slot_of(home)[0]))
    yield from (home for home in snapshot.all(FolderHome) if has_stack(home.stack))


def nodes_of_homes(*homes: object) -> set[str]:
    return {home.node_id for home in homes if isinstance(home, VolumeHome)}


def edit_of_home(old: object, new: object) -> tuple[set[str], set[str]]:
    """Return the volumes that a write of a home adds, and their service; or else those that it removes, and none."""
    before, after = (set(home.volumes if isinstance(home, VolumeHome) else ()) for home in (old, new))
    if isinstance(new, VolumeHome) and (added := after - before):
        return added, {slot_of(new)[0]}
    return before - after, set()


def _volume_homes(snapshot: Snapshot, service: Service) -> Iterator[VolumeHome]:
    template = service.spec.task_template
    volumes = volumes_of(template)
    if service.spec.mode.is_per_node and len({task.node_id for task in snapshot.tasks_of_service(service.id)}) > 1:
        return  # all its tasks have slot 0, and a record names one node
    if template.one_off is not None and all(snapshot.found_by(VolumeHome, "volume", name) for name in volumes):
        return

    for slot, (task, used) in _last_users(snapshot, service, volumes).items():
        home = _home(snapshot, service, slot)
        at_start = replace(home, node_id=task.node_id, updated_at=placed_at(task))
        node_ids = {_present_node(snapshot, at_start, source)[0] for source in volumes & volumes_of(used)}
        node = data_node(snapshot, min(node_ids))
        if node is None or len(node_ids) > 1:
            continue

        former = [source for source in home.volumes if source not in volumes] if home.node_id == node.id else []
        sources = (*sorted(volumes), *former[:FORMER_VOLUMES_MAX])
        home = replace(home, node_id=node.id, hostname=node_name(node), volumes=sources, host_paths=())
        if has_run(task) and can_store(snapshot, "VolumeHome.written_volumes"):
            earlier = home.written_volumes if home.writer_id == service.id else ()
            written = sorted(written_directories(used).union(earlier) & written_directories(template))
            home = replace(home, writer_id=service.id if written else "", written_volumes=tuple(written))
        yield home


def _last_users(snapshot: Snapshot, service: Service, volumes: frozenset[str]) -> dict[int, tuple[Task, TaskSpec]]:
    """Return each slot's newest task that ran with one of the volumes, or else one on the only node that it tried."""
    by_slot: dict[int, list[tuple[Task, TaskSpec]]] = {}
    for task, template in _placed_tasks(snapshot, service):
        if may_have_written(task, Storage()) and not volumes.isdisjoint(volumes_of(template)):
            by_slot.setdefault(task.slot, []).append((task, template))

    last_users = {}
    for slot, users in by_slot.items():
        is_first_use = volumes.isdisjoint(_home(snapshot, service, slot).volumes)
        if ran := [(task, template) for task, template in users if has_run(task)]:
            last_users[slot] = ran[-1]
        elif is_first_use and len({task.node_id for task, _ in users}) == 1:
            last_users[slot] = users[-1]
    return last_users


def _host_path_homes(snapshot: Snapshot, service: Service) -> Iterable[VolumeHome]:
    preferred = written_folders(service.spec)
    if not preferred or not can_store(snapshot, "VolumeHome.host_paths"):
        return ()
    homes: dict[int, VolumeHome] = {}
    for task, template in _placed_tasks(snapshot, service):
        home, node = _home(snapshot, service, task.slot), snapshot.node(task.node_id)
        paths = tuple(sorted(preferred & host_data_paths(template)))
        # A record names only one node, and the location of the slot's former volumes takes priority.
        if paths and has_run(task) and node is not None and not home.volumes:
            homes[task.slot] = replace(home, node_id=node.id, hostname=node_name(node), host_paths=paths)
    return homes.values()


def _folder_homes(snapshot: Snapshot, service: Service) -> Iterator[FolderHome]:
    if (
        not project_stack(service.spec)
        or not protected_folders(service.spec)
        or not can_store(snapshot, FolderHome.__name__)
    ):
        return
    by_slot: dict[int, dict[str, HostFolder]] = {}
    for task, template in _placed_tasks(snapshot, service):
        unreported = map(HostFolder, data_folders(template) if has_run(task) else ())
        if (node := data_node(snapshot, task.node_id)) is not None:
            for folder in task.status.folders or unreported:
                located = replace(folder, node_id=node.id, node_name=node_name(node))
                by_slot.setdefault(task.slot, {})[folder.path] = located

    stack = project_stack(service.spec)
    if service.spec.task_template.one_off is not None:
        known = {folder for home in snapshot.found_by(FolderHome, "project", stack) for folder in home.folders}
        if known.issuperset(by_slot.get(1, {}).values()):
            return
    for slot, by_path in by_slot.items():
        id = f"{service.spec.name}.{slot}"
        home = snapshot.find(FolderHome, id) or FolderHome(id, stack=stack)
        former = [folder for folder in home.folders if folder.path not in by_path][:FORMER_VOLUMES_MAX]
        yield replace(home, folders=tuple(sorted([*by_path.values(), *former], key=lambda folder: folder.path)))


def _placed_tasks(snapshot: Snapshot, service: Service) -> Iterator[tuple[Task, TaskSpec]]:
    for task in snapshot.tasks_of_service(service.id):
        if task.node_id and (revision := snapshot.revision_of(task)) is not None:
            yield task, revision.task_template


def _home(snapshot: Snapshot, service: Service, slot: int) -> VolumeHome:
    id = f"{service.spec.name}.{slot}"
    return snapshot.find(VolumeHome, id) or VolumeHome(id)


def _present_node(snapshot: Snapshot, home: VolumeHome, source: str) -> tuple[str, str]:
    moved = relocation_of(snapshot, _name_in(home, source), home.node_id, used_at=home.updated_at)
    return (home.node_id, home.hostname) if moved is None else (moved.node_id, moved.node_name)


def _name_in(home: VolumeHome, source: str) -> str:
    name = name_in_slot(source, *slot_of(home))
    return expand_placeholders(name, {".Node.ID": home.node_id, ".Node.Hostname": home.hostname})


def _writes(snapshot: Snapshot, homes: Iterable[Home]) -> Iterator[Change]:
    for home in homes:
        stored = snapshot.find(type(home), home.id)
        if home != stored:
            yield Create(home) if stored is None else Update(home)
