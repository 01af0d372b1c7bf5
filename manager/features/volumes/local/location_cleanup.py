"""Delete the `DataLocation` records of data that is gone. The leader asks the nodes about volumes that nothing needs.

A volume that a service needs stays on record even if it was removed: its task then waits, and says that it is lost.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from pyswarm.common.log import get_logger
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.task_data import data_node
from pyswarm.manager.core.volumes.locations import services_needing
from pyswarm.manager.store.changes import Delete
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.data_locations import DataLocation, StorageKind
from pyswarm.proto.model.volumes import VolumeOperation
from pyswarm.proto.v1 import node_storage_pb2 as pb

log = get_logger(__name__)

CHECK_SECONDS: Final = 60.0

UNVERIFIABLE_MAX: Final = 1_000
"""How many unneeded records are kept although no node can tell whether their data exists, newest first.

They are those of removed nodes, and of host paths: a missing path may be on a disk that is not mounted.
"""

QueryNode = Callable[[str, bytes], Awaitable[bytes]]


class UnneededLocations(NamedTuple):
    to_delete: Sequence[DataLocation]
    to_verify: Mapping[str, Sequence[DataLocation]]
    """By the id of the node to ask."""


async def clean_up_locations(store: Store, writer: Writer, query_node: QueryNode) -> None:
    while True:
        while not store.view.count("location"):
            await store.wait_for_change(store.view.version, ["location"])
        await asyncio.sleep(CHECK_SECONDS)
        await clean_up_once(store.view, writer, query_node)


async def clean_up_once(snapshot: Snapshot, writer: Writer, query_node: QueryNode) -> None:
    """A record that a task has used since `snapshot` has a new version, and so is not deleted."""
    unneeded = await asyncio.to_thread(unneeded_locations, snapshot)
    await _delete(writer, unneeded.to_delete)

    query = pb.GetNodeStorageRequest(removed_volumes=True).SerializeToString()
    for node_id, locations in unneeded.to_verify.items():
        try:
            report = pb.NodeStorageReport.FromString(await query_node(node_id, query))
        except SwarmError as error:
            log.debug("a node did not list its volumes", node=node_id, reason=error.message)
        else:
            await _delete(writer, gone_volumes(locations, report))


def unneeded_locations(snapshot: Snapshot) -> UnneededLocations:
    """Sort the records that no task uses and no slot would return to (pure)."""
    shared, unverifiable = list[DataLocation](), list[DataLocation]()
    to_verify: defaultdict[str, list[DataLocation]] = defaultdict(list)
    for location in snapshot.all(DataLocation):
        node, kind = data_node(snapshot, location.node_id), location.storage.kind
        if _is_needed(snapshot, location, has_node=node is not None):
            continue
        is_volume = kind in (StorageKind.VOLUME, StorageKind.SHARED_VOLUME)
        is_verifiable = node is not None and is_volume and not has_placeholder(location.name_on_node)
        if kind is StorageKind.SHARED_VOLUME and not is_verifiable:
            shared.append(location)  # the node never had its data, only its options
        elif node is None or not is_verifiable:
            unverifiable.append(location)
        elif not is_lost(node):
            to_verify[node.id].append(location)

    unverifiable.sort(key=lambda location: location.updated_at)
    return UnneededLocations([*shared, *unverifiable[:-UNVERIFIABLE_MAX]], to_verify)


def gone_volumes(locations: Iterable[DataLocation], report: pb.NodeStorageReport) -> list[DataLocation]:
    """Return the volumes that a user has removed, or that were never created (pure). One that vanished may return."""
    present, removed = {entry.volume.name for entry in report.volumes}, set(report.removed_volumes)
    absent = (location for location in locations if location.name_on_node not in present)
    return [location for location in absent if location.name_on_node in removed or not _has_existed(location)]


def _is_needed(snapshot: Snapshot, location: DataLocation, *, has_node: bool) -> bool:
    if any(snapshot.task(use.task_id) for use in location.tasks):
        return True
    if snapshot.ids_by(VolumeOperation, "volume", location.name_on_node):
        return True
    # The slot of a global service is removed with its node.
    return any(use.slot or has_node for _, use in services_needing(snapshot, location))


def _has_existed(location: DataLocation) -> bool:
    """Whether the node has had the volume's data."""
    has_run = any(use.has_run for use in location.uses)
    return location.storage.kind is StorageKind.VOLUME and (location.is_relocated or has_run)


async def _delete(writer: Writer, locations: Iterable[DataLocation]) -> None:
    await writer.write_batch([Delete("location", location.id, location.version) for location in locations])
