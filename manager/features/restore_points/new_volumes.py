"""Fill new `local` volumes with the data that other volumes have at one moment, while their tasks run (pure)."""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from pyswarm.common.values.volume_name import check_volume_name
from pyswarm.manager.core.releases.restore_points import node_omission
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume
from pyswarm.manager.core.volumes.cluster_users import is_created
from pyswarm.manager.core.volumes.locations import VolumeLocations
from pyswarm.manager.core.volumes.relocation import relocate_volume
from pyswarm.manager.features.restore_points.operations import point_operations
from pyswarm.manager.features.volumes import lookup
from pyswarm.manager.features.volumes.sets import nodes_with_volume
from pyswarm.manager.store.changes import Change, NewId
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition
from pyswarm.proto.model.releases import PointVolume
from pyswarm.proto.model.volumes import PointMark, PointPurpose


def start_copies(
    snapshot: Snapshot, pairs: Mapping[str, str], labels: Mapping[str, str], *, now: float, new_id: NewId
) -> tuple[list[Change], list[str]]:
    """Return the changes, and the ids of their operations. `pairs` has the new name of each source. Raises SwarmError.

    Each new volume is on its source's node, and on record at once. No task may mount it before its operation has
    succeeded. A source without data is left out.
    """
    sources = [source for name in sorted(pairs) for source in _sources(snapshot, name)]
    changes: list[Change] = []
    for source in sources:
        new_name = pairs[source.name]
        _check_can_copy(snapshot, source, new_name)
        changes += relocate_volume(snapshot, new_name, source_id="", destination_id=source.node_id)

    mark, operation_ids = PointMark(new_id(), purpose=PointPurpose.NEW_VOLUME.value), []
    for started in point_operations(snapshot, sources, mark, now=now, new_id=new_id):
        # A volume must share no file with a restore point.
        parts = (
            replace(p, new_name=pairs[p.name], new_copy_id=new_id(), backup_id="") for p in started.operation.volumes
        )
        operation = replace(started.operation, volumes=tuple(parts), labels=dict(labels))
        changes += started._replace(operation=operation).changes(snapshot)
        operation_ids.append(operation.id)
    return changes, operation_ids


def _sources(snapshot: Snapshot, name: str) -> Iterator[PointVolume]:
    if (record := find_cluster_volume(snapshot, name)) is not None:
        if is_created(record):
            lookup.check_usable(snapshot, record)
            yield PointVolume(name, record.node_id)
    elif (location := VolumeLocations(snapshot).of(name)) is not None:
        yield from (PointVolume(name, node_id) for node_id in sorted(location.node_names))


def _check_can_copy(snapshot: Snapshot, source: PointVolume, new_name: str) -> None:
    check_volume_name(new_name)
    if nodes_with_volume(snapshot, new_name) or find_cluster_volume(snapshot, new_name):
        raise AlreadyExists(f"a volume {new_name} already exists", remedy="Remove it, or choose another name.")
    if reason := node_omission(snapshot, source.node_id):
        raise FailedPrecondition(
            f"volume {source.name} cannot be copied: {reason}", remedy="`pyswarm node ls` shows the state of the node."
        )
    lookup.check_is_directory(snapshot, source.name, source.node_id)
    lookup.check_idle(snapshot, source.name, source.node_id)
