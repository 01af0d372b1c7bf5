"""Follow volumes that a move or a restore has put on another node (pure).

Tasks and `VolumeHome` records keep naming the node on which a slot ran. Code that treats them as the location of data
calls this module to find where that data is now.
"""

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Task
from pyswarm.proto.model.volumes import ManagedVolume


def relocation_of(snapshot: Snapshot, volume: str, node_id: str, *, used_at: float) -> ManagedVolume | None:
    """Return the record of the data that a node had under this name at `used_at`, if it is on another node now.

    A volume of the same name that was created on the node after the relocation is unrelated, and is not redirected.
    """
    records = snapshot.found_by(ManagedVolume, "volume", volume)
    if not records:
        return None
    node = data_node(snapshot, node_id)
    node_ids = {node_id} if node is None else {node_id, node.id}
    later = [
        record
        for record in records
        if used_at <= record.relocated_at
        and record.node_id not in node_ids
        and not node_ids.isdisjoint(record.former_node_ids)
    ]
    return min(later, key=lambda record: record.relocated_at, default=None)


def relocated_volumes(snapshot: Snapshot, volume: str) -> list[ManagedVolume]:
    """Return the records of this name whose data a move or a restore has put on their node."""
    return [record for record in snapshot.found_by(ManagedVolume, "volume", volume) if record.relocated_at]


def is_relocation(old: object, new: ManagedVolume) -> bool:
    """Whether this write of a record is the commit of a move or a restore."""
    if not isinstance(old, ManagedVolume):
        return bool(new.relocated_at)
    return (old.node_id, old.relocated_at) != (new.node_id, new.relocated_at)


def placed_at(task: Task) -> float:
    """Return when a task with volumes got its node; the scheduler raises `start_after` to that time.

    The time at which it was first seen running is unreliable: a lost node may report that after a restore elsewhere.
    """
    return max(task.created_at, task.start_after)


def data_node(snapshot: Snapshot, node_id: str) -> Node | None:
    """Return the node with this id or, if it was removed, the node that is labelled as having its volumes."""
    return snapshot.node(node_id) or snapshot.node(min(snapshot.ids_by(Node, "volume", node_id), default=""))


def data_node_id(snapshot: Snapshot, node_id: str) -> str:
    node = data_node(snapshot, node_id)
    return node_id if node is None else node.id
