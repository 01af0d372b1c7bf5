"""Track which nodes have reported since the managers were restored (pure)."""

from msgspec.structs import replace

from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.features.volumes.inventory.job_runs import mark_restored_runs
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, Presence, StorageKind
from pyswarm.proto.model.objects import Inventory, Node
from pyswarm.proto.model.states import NodeState


def expect_inventories(snapshot: Snapshot) -> Plan:
    """Return the writes for a restored state, which may be older than the nodes' disks."""
    cluster = snapshot.cluster
    assert cluster is not None, "a state that has a manager has a cluster"
    changes = [Update(replace(cluster, takes_inventories=True))]

    for node in snapshot.nodes():
        changes.append(Update(replace(node, inventory=Inventory.UNSET if node.status.has_left else Inventory.EXPECTED)))
    for location in snapshot.all(DataLocation):
        if location.storage.kind is StorageKind.VOLUME:
            changes.append(Update(replace(location, presence=Presence.UNCONFIRMED)))
    return Plan((*changes, *mark_restored_runs(snapshot)))


def nodes_to_ask(snapshot: Snapshot) -> list[Node]:
    """They include the nodes that have joined since: a former manager returns as a new node, with its volumes."""
    ready = (node for node in snapshot.nodes() if node.status.state is NodeState.READY)
    return [node for node in ready if node.inventory is not Inventory.RECORDED]


def overdue_changes(snapshot: Snapshot, *, has_time_run_out: bool) -> list[Update]:
    expected = snapshot.found_by(Node, "inventory", Inventory.EXPECTED.name)
    overdue = (node for node in expected if has_time_run_out or is_lost(node))
    return [Update(replace(node, inventory=Inventory.OVERDUE)) for node in overdue]


def finish_inventory(snapshot: Snapshot, node_id: str) -> Plan:
    node = snapshot.node(node_id)
    return Plan() if node is None else Plan((Update(replace(node, inventory=Inventory.RECORDED)),))
