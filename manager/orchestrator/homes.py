"""Remember where the data of a service's slots is, for when its tasks are forgotten (pure).

The scheduler (`scheduler/home.py`) finds it by the tasks that ran last as long as there are any. They are few that the
history keeps, and none of a service that was removed: a stack that is deployed again finds its data by this.
"""

from collections.abc import Collection, Iterable

from msgspec.structs import replace

from pyswarm.manager.scheduler.home import home_id, keeps_data, ran_last, volumes_of
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.formats import SINCE
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, VolumeHome

REMOVED_MAX = 1_000
"""Slots of removed services whose data is remembered, the last ones: some clusters make new services by the hour."""

FORMER_VOLUMES_MAX = 16
"""Volumes that a slot no longer mounts and that are still remembered, the most recent ones."""


def forget_homes(seen: Snapshot, going: Iterable[Service]) -> tuple[Change, ...]:
    """Return what is to be forgotten when these services are removed, so that the store does not grow for ever."""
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
    """Return what has to be written so that each slot's data is remembered where it is."""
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
