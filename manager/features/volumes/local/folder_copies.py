"""The retained copies that `down --volumes` leaves of a project's folders: record, find and expire them (pure).

They are the only copies of `local` volumes that expire. api/stack_volumes.py has the node make them.
"""

import hashlib
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.storage.folder_volumes import COPY_DAYS
from pyswarm.common.values.base36 import ID_LENGTH, encode_base36
from pyswarm.manager.core.volumes.copies import blank_record, new_copy, with_copies
from pyswarm.manager.core.volumes.data_sources import is_unusable
from pyswarm.manager.core.volumes.locations import VolumeLocations
from pyswarm.manager.core.volumes.records import create_or_update, record_for
from pyswarm.manager.store.changes import Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.volumes import CopyState, ManagedVolume, VolumeCopy, VolumeOperation

DAY_SECONDS: Final = 86_400

BRIEF_COPIES_MAX: Final = 100
"""How many copies of volumes that were used for less than a day a node keeps. CI may give each run its own stack."""

GRACE_SECONDS: Final = 3600
"""A younger copy does not count towards that limit."""


def new_folder_copy(snapshot: Snapshot, name: str, node_id: str, *, volume_created_at: float, now: float) -> VolumeCopy:
    """Return the copy that a volume is to become. A repeated removal of the same volume gets the same id."""
    digest = hashlib.sha256(f"{name} {node_id} {volume_created_at!r}".encode()).digest()
    id = encode_base36(int.from_bytes(digest[:16]), ID_LENGTH)
    record = record_for(snapshot, name, node_id)
    # After a move or a restore, the data is older than its volume.
    used_since = min(volume_created_at, record.created_at) if record.relocated_at else volume_created_at
    return replace(
        new_copy(snapshot, id, node_id, CopyState.RETAINED, "removed by `down --volumes`", now=now),
        expires_at=now + COPY_DAYS * DAY_SECONDS,
        used_seconds=now - used_since,
    )


def record_copy(snapshot: Snapshot, name: str, copy: VolumeCopy) -> Plan:
    record = with_copies(record_for(snapshot, name, copy.node_id), copy)
    return Plan((create_or_update(snapshot, record),), why=f"volume {name} is saved as copy {copy.id}")


def unconfirmed_copy(snapshot: Snapshot, name: str, node_id: str) -> VolumeCopy | None:
    """Return the copy of an interrupted removal, whose size the node has not reported."""
    newest = folder_copies(record_for(snapshot, name, node_id))[-1:]
    return next((copy for copy in newest if not copy.size_bytes), None)


def folder_copies(volume: ManagedVolume) -> list[VolumeCopy]:
    copies = volume.copies if volume.cluster is None else ()
    return [copy for copy in copies if copy.expires_at and copy.state is CopyState.RETAINED]


def find_folder_copy(snapshot: Snapshot, name: str, id: str) -> VolumeCopy | None:
    """Return the copy with this id or unique prefix, whichever node's record lists it."""
    copies = (copy for record in snapshot.found_by(ManagedVolume, "volume", name) for copy in folder_copies(record))
    matches = [copy for copy in copies if id and copy.id.startswith(id)]
    return matches[0] if len(matches) == 1 else None


def successor_of(snapshot: Snapshot, name: str, node_id: str, node_name: str) -> ManagedVolume:
    """Return the record of the volume that has replaced a node's removed one. The next `up` may choose any node."""
    location = VolumeLocations(snapshot).of(name)
    if location is not None and len(location.node_names) == 1:
        ((node_id, node_name),) = location.node_names.items()
    return record_for(snapshot, name, node_id, node_name)


def hand_over_copies(snapshot: Snapshot, volume_id: str, *, now: float) -> Plan:  # noqa: ARG001 - the loop passes it
    """List a removed volume's copies with its successor. A second record would be in the way of moves and backups."""
    volume = snapshot.find(ManagedVolume, volume_id)
    if volume is None or not folder_copies(volume) or _is_busy(snapshot, volume):
        return Plan()
    successor = successor_of(snapshot, volume.name, volume.node_id, volume.node_name)
    if successor.id == volume.id or successor.cluster is not None or replace(volume, copies=()) != blank_record(volume):
        return Plan()
    changed = replace(successor, copies=(*volume.copies, *successor.copies))
    changes = (Delete("volume", volume.id, volume.version), create_or_update(snapshot, changed))
    return Plan(changes, why=f"volume {volume.name} was created again on node {successor.node_name}")


def expire_folder_copies(snapshot: Snapshot, *, now: float) -> Plan:
    volumes = list(snapshot.all(ManagedVolume))
    expired_ids, changes = {copy.id for copy in _expired(volumes, now)}, []
    for volume in volumes:
        expired = [replace(copy, state=CopyState.DISCARDING) for copy in volume.copies if copy.id in expired_ids]
        if expired and not _is_busy(snapshot, volume) and not _has_lost_data(snapshot, volume):
            changes.append(Update(with_copies(volume, *expired)))
    return Plan(tuple(changes), why="saved copies of folders have expired")


def _expired(volumes: Sequence[ManagedVolume], now: float) -> Iterator[VolumeCopy]:
    by_folder: defaultdict[tuple[str, str], list[VolumeCopy]] = defaultdict(list)
    for volume in volumes:
        for copy in folder_copies(volume):
            by_folder[volume.name, copy.node_id].append(copy)  # a global service has other data on each node
    brief_by_node: defaultdict[str, list[VolumeCopy]] = defaultdict(list)
    for copies in by_folder.values():
        surplus = _surplus([copy for copy in copies if now < copy.expires_at])
        for copy in copies:
            if copy.expires_at <= now or copy in surplus:
                yield copy
            elif 0 < copy.used_seconds < DAY_SECONDS and copy.created_at + GRACE_SECONDS < now:
                brief_by_node[copy.node_id].append(copy)
    for copies in brief_by_node.values():
        yield from sorted(copies, key=lambda copy: copy.used_seconds)[:-BRIEF_COPIES_MAX]


def _surplus(copies: Sequence[VolumeCopy]) -> list[VolumeCopy]:
    """Return all of a folder's copies but the oldest, the two newest, the two that were used longest, and the largest.

    If only the newest stayed, a loop of `up` and `down --volumes` would displace the data from before it began.
    """
    others = sorted(copies, key=lambda copy: copy.created_at)[1:-2]
    others = sorted(others, key=lambda copy: -copy.used_seconds)[2:]
    return sorted(others, key=lambda copy: -copy.size_bytes)[1:]


def _is_busy(snapshot: Snapshot, volume: ManagedVolume) -> bool:
    return bool(snapshot.ids_by(VolumeOperation, "volume", volume.name)) or any(
        part.volume_id == volume.id  # a restore under a new name
        for operation in snapshot.found_by(VolumeOperation, "node", volume.node_id)
        for part in operation.volumes
    )


def _has_lost_data(snapshot: Snapshot, volume: ManagedVolume) -> bool:
    return is_unusable(snapshot, volume) and VolumeLocations(snapshot).of(volume.name) is not None
