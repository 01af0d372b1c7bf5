"""Plan the removal of nodes, and changes of the managers' addresses (pure).

The node, its tasks and its certificate are handled in one plan (swarm-pitfalls.md, 49).
"""

from collections.abc import Mapping

from msgspec.structs import replace

from pyswarm.common.rules.tasks.log_search import RETENTION_SECONDS
from pyswarm.common.values.human import plural
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume
from pyswarm.manager.core.volumes.cluster_users import cluster_volumes_on
from pyswarm.manager.core.volumes.data_sources import recovery_remedy
from pyswarm.manager.core.volumes.locations import name_list
from pyswarm.manager.store.changes import Change, Delete, Plan, Update
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, NotFound, Option, Remedy, no_such_object
from pyswarm.proto.model.objects import Cluster, ManagerStatus, Node
from pyswarm.proto.model.states import Role, TaskState
from pyswarm.proto.model.volumes import OperationKind, VolumeOperation

BLACKLIST_GRACE_SECONDS = 7 * 24 * 3600.0

LOST_LOGS_MAX = 20

FOREVER = 1e12
"""A Unix time that no clock will reach. A removed manager must be rejected whenever it comes back: according to its own
state it is still a member, and two such managers accept each other even with expired certificates.
"""


def remove_node(snapshot: Snapshot, node_id: str, *, force: bool, now: float) -> Plan:
    """Raises NotFound, and FailedPrecondition without `force` while the node is up, or volumes depend on it."""
    node = snapshot.node(node_id)
    if node is None:
        raise no_such_object("node", node_id)
    name = node.description.hostname or node.id
    if not force and (operation := volume_operation_on(snapshot, node.id)):
        raise FailedPrecondition(
            f"node {name} can't be removed: {operation}",
            remedy="Wait for it to end or run `pyswarm volume cancel`. With --force, data on the node may be lost.",
        )
    if not force and (volumes := cluster_volumes_on(snapshot, node.id)):
        drain = f"Move its volumes away first: `pyswarm node update --availability drain --wait {node.id}`."
        remedy = _recovery_of(snapshot, volumes[0]) if is_lost(node) else drain
        raise FailedPrecondition(
            f"node {name} can't be removed: it has cluster volume {name_list(volumes)}",
            remedy=f"{remedy} With --force, its volumes are lost unless the machine joins again.",
        )
    if not force and not is_lost(node):
        raise FailedPrecondition(
            f"node {name} is not down and can't be removed",
            remedy=Remedy(f"Run `pyswarm leave` on node {name} first, or remove it with ", Option("--force"), "."),
        )
    changes: list[Change] = [Delete("node", node.id, node.version), *_orphaned_tasks(snapshot, node.id, now)]
    if snapshot.cluster is not None:
        cluster = _without_nodes(snapshot.cluster, [node], now)
        if can_store(snapshot, "Cluster.lost_logs"):
            cluster = _with_lost_logs(cluster, node, now)
        changes.append(Update(cluster))
    return Plan(tuple(changes), why=f"node {name} was removed")


def _recovery_of(snapshot: Snapshot, name: str) -> str:
    volume = find_cluster_volume(snapshot, name)
    assert volume is not None, "the name comes from a stored volume"
    return recovery_remedy(snapshot, volume)


def volume_operation_on(snapshot: Snapshot, node_id: str) -> str:
    """Describe an unfinished volume operation in which a node takes part; return "" if there is none."""
    for operation in snapshot.found_by(VolumeOperation, "node", node_id):
        # A restore onto another node does not need the lost node, whose loss is usually the reason for it.
        is_recovery = operation.kind in (OperationKind.RESTORE, OperationKind.FAILOVER)
        is_replaced = is_recovery and operation.destination_node_id != node_id
        if not (is_replaced and is_lost(snapshot.node(node_id))):
            names = ", ".join(volume.name for volume in operation.volumes)
            return f"the {operation.kind.name.lower()} of volume {names} is in progress (operation {operation.id})"
    return ""


def check_can_be_manager(node: Node) -> None:
    """Raise FailedPrecondition for a node that cannot run a manager."""
    if node.description.runtime:
        raise FailedPrecondition(
            f"node {node.description.hostname or node.id} uses Docker Engine, and can only be a worker",
            remedy="Promote a Linux node that joined without `--runtime docker`.",
        )


def keep_only_manager(snapshot: Snapshot, node_id: str, status: ManagerStatus, *, now: float) -> Plan:
    """Make a node the cluster's only manager, and remove the others permanently.

    Their certificates are rejected from now on, so a manager that comes back is refused until it has left and
    joined again. Raises NotFound when the node is not part of the cluster.
    """
    node = snapshot.node(node_id)
    if node is None:
        raise NotFound(f"node {node_id} is not a member of the cluster in its stored state")
    others = [n for n in snapshot.nodes() if n.id != node_id and _is_manager(n)]
    spec = replace(node.spec, role=Role.MANAGER)
    changes: list[Change] = [Update(replace(node, role=Role.MANAGER, spec=spec, manager_status=status))]
    for other in others:
        changes += [Delete("node", other.id, other.version), *_orphaned_tasks(snapshot, other.id, now)]
    if snapshot.cluster is not None and others:
        changes.append(Update(_without_nodes(snapshot.cluster, others, now)))
    return Plan(tuple(changes), why=f"{plural(len(others), 'manager')} removed")


def sync_manager_addresses(
    snapshot: Snapshot, addresses: Mapping[str, str], raft_ports: Mapping[str, int] | None = None
) -> Plan:
    """Store the managers' API addresses and Raft ports in their node objects; both are keyed by raft id."""
    if raft_ports is None:
        raft_ports = {}
    changes: list[Change] = []
    for node in snapshot.managers():
        status = node.manager_status
        if status is None or status.raft_id not in addresses:
            continue
        moved = replace(status, addr=addresses[status.raft_id], raft_port=raft_ports.get(status.raft_id, 0))
        if moved != status:
            changes.append(Update(replace(node, manager_status=moved)))
    return Plan(tuple(changes), why="managers have moved")


def _is_manager(node: Node) -> bool:
    return node.manager_status is not None or Role.MANAGER in (node.role, node.spec.role)


def _orphaned_tasks(snapshot: Snapshot, node_id: str, now: float) -> list[Change]:
    changes: list[Change] = []
    for task in snapshot.tasks_of_node(node_id):
        if not task.state.is_terminal:
            status = replace(
                task.status,
                state=TaskState.ORPHANED,
                timestamp=now,
                message="its node was removed",
                err="",
                reason=None,
            )
            # Its desired state stays: that is how the reconciler recognizes a slot that has lost its task.
            changes.append(Update(replace(task, status=status)))
    return changes


def _without_nodes(cluster: Cluster, nodes: list[Node], now: float) -> Cluster:
    """Return the cluster with the nodes' certificates refused until they expire, or permanently for a manager."""
    expired_at = max(now + cluster.spec.node_cert_expiry_seconds, cluster.older_certificates_until)
    unexpired = {id: end for id, end in cluster.blacklist.items() if end > now}
    added = {n.id: FOREVER if _was_manager(n) else expired_at + BLACKLIST_GRACE_SECONDS for n in nodes}
    return replace(cluster, blacklist=unexpired | added)


def _with_lost_logs(cluster: Cluster, node: Node, now: float) -> Cluster:
    lost = {name: at for name, at in cluster.lost_logs.items() if at + RETENTION_SECONDS > now}
    if node.description.hostname and not node.has_handed_over_logs:  # without a hostname, it never had a session
        lost[node.description.hostname] = now
    newest = sorted(lost.items(), key=lambda item: item[1])[-LOST_LOGS_MAX:]
    return replace(cluster, lost_logs=dict(newest))


def _was_manager(node: Node) -> bool:
    return _is_manager(node) or node.promotions > 0 or node.manager_certificate_since > 0
