"""Record the volume location of each slot of a service, so that it outlives the task history (pure).

The scheduler (`scheduler/home.py`) finds the location from the tasks that ran last, as long as there are any. The
history keeps only a few, and none of a removed service, so a redeployed stack finds its data through these records.
"""

from collections.abc import Collection, Iterable

from msgspec.structs import replace

from pyswarm.manager.scheduler.home import home_id, keeps_data, ran_last, volumes_of
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.formats import SINCE
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, VolumeHome

REMOVED_MAX = 1_000
"""How many slots of removed services keep their record, the most recent ones: some clusters create services hourly."""

FORMER_VOLUMES_MAX = 16
"""Volumes that a slot no longer mounts and that are still remembered, the most recent ones."""


def forget_homes(seen: Snapshot, going: Iterable[Service]) -> tuple[Change, ...]:
    """Return the records to delete when these services are removed, so that the store does not grow without bound."""
    if seen.count("home") <= REMOVED_MAX:
        return ()
    names = {service.spec.name for service in going}
    removed = [home for home in seen.all(VolumeHome) if _is_left_by_its_service(seen, home, names)]
    removed.sort(key=lambda home: (home.updated_at, home.id))
    return tuple(Delete("home", home.id, home.version) for home in removed[:-REMOVED_MAX])


def _is_left_by_its_service(seen: Snapshot, home: VolumeHome, going: Collection[str]) -> bool:
    name = home.id.rpartition(".")[0]
    return name in going or seen.service_by_name(name) is None


def remember_homes(seen: Snapshot, service: Service) -> tuple[Change, ...]:
    """Return the changes that bring the recorded volume location of each slot up to date."""
    template = service.spec.task_template
    if service.spec.mode.is_per_node or not keeps_data(template):
        return ()
    if seen.cluster is not None and seen.cluster.format < SINCE[VolumeHome.__name__]:
        return ()  # managers of an older version are still there, and could not read it
    volumes = volumes_of(template)
    changes: list[Change] = []
    for slot, task in sorted(ran_last(seen, service.id, volumes).items()):
        known = seen.find(VolumeHome, home_id(service.spec.name, slot))
        node = seen.node(task.node_id)
        if node is None:
            continue  # nothing new is found out about a node that is gone
        name = node.spec.name or node.description.hostname
        home = known if known is not None else VolumeHome(id=home_id(service.spec.name, slot))
        # Volumes that the slot no longer mounts are still on its node, for a rollback or for another service.
        former = [each for each in home.volumes if each not in volumes] if home.node_id == node.id else []
        found = replace(home, node_id=node.id, hostname=name, volumes=(*sorted(volumes), *former[:FORMER_VOLUMES_MAX]))
        if known is None:
            changes.append(Create(found))
        elif found != known:
            changes.append(Update(found))
    return tuple(changes)
