"""Find the stored record of a volume on a node, or make one (pure)."""

import hashlib
from collections.abc import Iterator
from itertools import count

from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.values.base36 import ID_LENGTH, encode_base36
from pyswarm.manager.core.tasks.task_data import data_node
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.volumes import ManagedVolume


def find_record(snapshot: Snapshot, name: str, node_id: str) -> ManagedVolume | None:
    records = (with_current_node(snapshot, vol) for vol in snapshot.found_by(ManagedVolume, "volume", name))
    return next((record for record in records if record.node_id == node_id), None)


def record_for(snapshot: Snapshot, name: str, node_id: str, known_node_name: str = "") -> ManagedVolume:
    """Return the volume's record, or a new one that `create_or_update` will create."""
    if (record := find_record(snapshot, name, node_id)) is not None:
        return record
    node = snapshot.node(node_id)
    id = next(id for id in _ids_for(name, node_id) if snapshot.find(ManagedVolume, id) is None)
    return ManagedVolume(id, name=name, node_id=node_id, node_name=node_name(node) if node else known_node_name)


def _ids_for(name: str, node_id: str) -> Iterator[str]:
    """Yield candidate record ids. An id is taken if its volume has moved away.

    They are not random, so that two writers that create the same record conflict, and so that a cluster restored from
    an older state finds the volume's repository.
    """
    for number in count():
        digest = hashlib.sha256(f"{name} {node_id} {number}".encode()).digest()
        yield encode_base36(int.from_bytes(digest[:16]), ID_LENGTH)


def with_current_node(snapshot: Snapshot, volume: ManagedVolume) -> ManagedVolume:
    """Update the record's node if it was renamed, or has rejoined and is labelled as having its old volumes."""
    node = data_node(snapshot, volume.node_id)
    return volume if node is None else replace(volume, node_id=node.id, node_name=node_name(node))


def create_or_update(snapshot: Snapshot, volume: ManagedVolume) -> Change:
    return Create(volume) if snapshot.find(ManagedVolume, volume.id) is None else Update(volume)
