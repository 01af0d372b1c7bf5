"""Decide whether a node that stays down is removed automatically (pure). nodes.py plans the removal itself."""

from collections.abc import Collection

from msgspec.structs import replace

from pyswarm.common.heartbeat_timing import STARTUP_SECONDS_MAX
from pyswarm.manager.core.operations.nodes import remove_node, volume_operation_on
from pyswarm.manager.core.tasks.node_reboots import is_awaited
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.cluster_users import cluster_volumes_on
from pyswarm.manager.core.volumes.locations import is_pinned_to_data, locations_on, services_needing
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import StorageKind
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.reasons import ReasonCode, Why, known_reason, structured
from pyswarm.proto.model.states import Role

NEVER_JOINED_SECONDS = 2 * STARTUP_SECONDS_MAX
"""After this long, a machine has abandoned its join attempt and discarded its key. A join has two waits: one for a
manager and one for a session.
"""


def remove_if_dead(
    snapshot: Snapshot, node_id: str, *, voters: Collection[str], leader_since: float, now: float
) -> Plan:
    """Remove a node that has been down for as long as the cluster allows, or record in its status why it stays.

    `voters` are the nodes in the Raft group. Time before `leader_since`, when this leader began, does not count: a
    cluster that was switched off as a whole must not lose the nodes that boot after its managers.
    """
    node, cluster = snapshot.node(node_id), snapshot.cluster
    if node is None or cluster is None or not is_lost(node):
        return Plan()
    down_seconds = now - max(node.status.changed_at, leader_since)
    is_voter = node.id in voters or node.manager_status is not None
    if _never_joined(node) and not is_voter and down_seconds >= NEVER_JOINED_SECONDS:
        return replace(remove_node(snapshot, node.id, force=False, now=now), why="it never finished joining")
    limit = cluster.spec.remove_down_nodes_after_seconds
    reason = known_reason(node.status.reason)
    was_removal_blocked = reason.code in (ReasonCode.NOT_REMOVED, ReasonCode.NOT_REMOVED_WITH_DATA)
    status = reason.args["status"] if was_removal_blocked else node.status.message
    why: Why = status
    if limit and down_seconds >= limit:
        if is_voter or Role.MANAGER in (node.role, node.spec.role):
            why = ReasonCode.NOT_REMOVED.of(status=status, cause="it is a manager")
        elif is_awaited(snapshot, node.id):
            why = ReasonCode.NOT_REMOVED.of(status=status, cause="a rolling reboot waits for it")
        elif operation := volume_operation_on(snapshot, node.id):
            why = ReasonCode.NOT_REMOVED.of(status=status, cause=operation)
        elif volumes := cluster_volumes_on(snapshot, node.id):
            why = ReasonCode.NOT_REMOVED_WITH_DATA.of(status=status, kind="cluster volume", owner=volumes[0])
        elif service := _service_with_data(snapshot, node):
            why = ReasonCode.NOT_REMOVED_WITH_DATA.of(status=status, kind="data of service", owner=service)
        elif volume := _relocated_volume_on(snapshot, node):
            why = ReasonCode.NOT_REMOVED_WITH_DATA.of(status=status, kind="volume", owner=volume)
        elif service := _sole_writer_on(snapshot, node):
            why = ReasonCode.NOT_REMOVED_WITH_DATA.of(status=status, kind="the only writer of service", owner=service)
        else:
            return replace(remove_node(snapshot, node.id, force=False, now=now), why=f"it was down for {limit:g} s")
    elif limit:
        return Plan()  # an earlier leader's message stays until this leader has waited the full time
    changed = replace(node.status, message=str(why), reason=structured(why))
    return Plan() if changed == node.status else Plan((Update(replace(node, status=changed)),), why=changed.message)


def _never_joined(node: Node) -> bool:
    """A certificate request carries only a host name; the rest of the description comes with the first session."""
    return not node.description.engine_version and not node.description.platform.os


def _service_with_data(snapshot: Snapshot, node: Node) -> str:
    """Return the name of a service that would wait for volumes of the node, "" when there is none."""
    waiting = []
    for location in locations_on(snapshot, node.id):
        kind = location.storage.kind
        services = [service for service, _ in services_needing(snapshot, location)]
        services += filter(None, (snapshot.service(use.service_id) for use in location.tasks if not use.has_run))
        for service in services:
            if kind is StorageKind.FOLDER or (kind is StorageKind.VOLUME and is_pinned_to_data(snapshot, service)):
                waiting.append(service.spec.name)
    return min(waiting, default="")


def _sole_writer_on(snapshot: Snapshot, node: Node) -> str:
    """Return the name of a service that would get a second writer if the node were only cut off; or ""."""
    service_ids = {task.service_id for task in snapshot.tasks_of_node(node.id) if not task.state.is_terminal}
    services = filter(None, map(snapshot.service, service_ids))
    return min((service.spec.name for service in services if service.keeps.is_sole_writer), default="")


def _relocated_volume_on(snapshot: Snapshot, node: Node) -> str:
    """Return the name of a volume that a move or a restore has put on the node, even if no task has run with it yet."""
    return min((copy.name_on_node for copy in locations_on(snapshot, node.id) if copy.is_relocated), default="")
