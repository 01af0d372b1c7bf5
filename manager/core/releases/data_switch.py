"""Say what a rollback waits for while it switches a stack's volumes, which nothing may interrupt (pure)."""

from pyswarm.manager.core.tasks.names import node_reference
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.volumes import VolumeOperation


def switch_advice(snapshot: Snapshot, stack: Stack) -> str:
    """Return the remedy for whoever finds the services stopped, or is refused a deploy or an abort."""
    assert stack.rollout is not None
    operations = filter(None, (snapshot.find(VolumeOperation, id) for id in stack.rollout.data.operation_ids))
    awaited_ids = {operation.destination_node_id for operation in operations if not operation.is_finished}
    nodes = sorted(node_reference(snapshot, id) for id in awaited_ids if is_lost(snapshot.node(id)))
    if not nodes:
        return f"`pyswarm stack wait {stack.id}` follows the rollback. The data that it replaces is saved."

    subject = f"node {nodes[0]}, which is" if len(nodes) == 1 else f"the nodes {', '.join(nodes)}, which are"
    return (
        f"The rollback waits for {subject} down, and until then the stack cannot be deployed. It goes on by itself "
        "when the node is back. If the node and its disk are gone for good, an admin ends the rollback with "
        f"`pyswarm node rm {' '.join(nodes)}`; the volumes there then have to be restored from backups."
    )
