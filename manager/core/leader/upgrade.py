"""Raise the store's format version once the last manager is upgraded (store/formats.py), and convert its records."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from msgspec.structs import replace

from pyswarm.common.log import get_logger
from pyswarm.manager.core.leader.offload import Offload
from pyswarm.manager.core.legacy.volume_homes import all_homes
from pyswarm.manager.core.legacy.volumes import are_locations_stored
from pyswarm.manager.core.volumes.locations import location_records
from pyswarm.manager.raft.port import Consensus, Member
from pyswarm.manager.store import formats
from pyswarm.manager.store.batch import CHANGES_PER_PART
from pyswarm.manager.store.changes import Change, Create, Delete, Expect, Plan, Update
from pyswarm.manager.store.kinds import KIND_OF, YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.volumes import VolumeOperation
from pyswarm.proto.v1 import raft_pb2 as pb

log = get_logger(__name__)

POLL_SECONDS = 5.0


async def raise_format(
    consensus: Consensus, store: Store, writer: Writer, *, ping: Callable[[str], Awaitable[pb.RaftPingResponse]]
) -> None:
    """Poll the managers until all of them support this manager's format, then store that format in the cluster.

    A manager that does not respond may be an older version that comes back, so it blocks the upgrade until it responds
    or is removed.
    """
    while (cluster := store.view.cluster) is None or cluster.format < formats.FORMAT:
        try:
            supported = await asyncio.gather(*(_format_of(member, ping) for member in consensus.members()))
            common = min(formats.FORMAT, *supported)
            await writer.update(partial(_plan_format_raise, to=common))
        except SwarmError as error:
            log.info("failed to query the supported format of all managers; retrying", reason=error.message)
        await asyncio.sleep(POLL_SECONDS)


async def _format_of(member: Member, ping: Callable[[str], Awaitable[pb.RaftPingResponse]]) -> int:
    response = await ping(member.api_addr)
    if response.node_id != member.node_id:
        raise Unavailable(f"node {response.node_id}, not {member.node_id}, answers at {member.api_addr}")
    return response.format


def _plan_format_raise(snapshot: Snapshot, to: int) -> Plan:
    cluster = snapshot.cluster
    if cluster is None or cluster.format >= to:
        return Plan()
    return Plan((Update(replace(cluster, format=to)),), why=f"all managers read format {to}")


async def store_data_locations(store: Store, writer: Writer, offload: Offload) -> None:
    """Store the records that were derived from an older format, once all managers can read them; delete the old ones.

    Readers ignore the stored records until the last write, so a new leader can take over at any point.
    """
    while store.view.cluster is None or not formats.can_store(store.view, DataLocation.__name__):
        await store.wait_for_change(store.view.version, ["cluster"])

    while not are_locations_stored(store.view):
        plan = await offload(partial(plan_location_upgrade, store.view), tasks=store.view.count("task"))
        await writer.write_batch([change for change in plan.changes if _is_location_write(change)])
        # The lock keeps out the removal of a volume.
        async with writer.serialized():
            plan = plan_location_upgrade(store.view)
            if sum(map(_is_location_write, plan.changes)) <= CHANGES_PER_PART:
                await writer.write(plan.changes)

    await writer.write_batch([Delete(KIND_OF[type(home)].name, home.id) for home in all_homes(store.view)])


def plan_location_upgrade(snapshot: Snapshot) -> Plan:
    """Return the writes that make the stored records equal to the derived ones, and put them into use."""
    assert snapshot.cluster is not None
    derived, changes = location_records(snapshot), list[Change]()
    for location in derived.all(DataLocation):
        stored = snapshot.find(DataLocation, location.id)
        if stored is None:
            changes.append(Create(location))
        elif replace(stored, version=0, created_at=0.0, updated_at=0.0) != location:
            changes.append(Update(replace(location, version=stored.version, created_at=stored.created_at)))
    obsolete = (stored for stored in snapshot.all(DataLocation) if derived.find(DataLocation, stored.id) is None)
    changes += [Delete("location", stored.id) for stored in obsolete]

    # A move that is committed meanwhile would be missing from the records.
    changes += [Expect("operation", op.id, op.version) for op in snapshot.found_by(VolumeOperation, "running", YES)]
    changes.append(Update(replace(snapshot.cluster, has_data_locations=True)))
    return Plan(tuple(changes), why="the locations of volumes were converted")


def _is_location_write(change: Change) -> bool:
    return change.kind == "location" if isinstance(change, Delete | Expect) else isinstance(change.object, DataLocation)
