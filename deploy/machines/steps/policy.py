"""Decide which machines to remove, in which order to upgrade them, and when a manager can be spared. No I/O."""

import heapq
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import Any

from pyswarm.common.rules.quorum import is_current_voter, is_majority
from pyswarm.deploy.machines.interface import DeployError, DesiredCluster, MachineState, Role
from pyswarm.deploy.machines.steps.cluster_state import ClusterState, Member, Node

MANAGERS = (1, 3, 5, 7)
WORKERS_MAX = 5000


@dataclass(frozen=True, kw_only=True)
class MachineVolumes:
    local: tuple[str, ...] = ()
    cluster: tuple[str, ...] = ()
    is_complete: bool = False
    """Whether the node itself answered. If not, these are the managers' records, and there may be more volumes."""


class _Loss(IntEnum):
    """What the cluster loses with a machine, least first."""

    NOT_A_NODE = auto()
    NO_VOLUMES = auto()
    MOVABLE_VOLUMES = auto()
    UNKNOWN = auto()
    VOLUMES = auto()


def validate_counts(desired: DesiredCluster) -> None:
    if desired.managers not in MANAGERS:
        raise DeployError(
            f"invalid number of managers ({desired.managers}): expected 1, 3, 5 or 7",
            remedy="Use 3 to tolerate one failure, or 5 for two. An even number adds no fault tolerance.",
        )
    if not 0 <= desired.workers <= WORKERS_MAX:
        raise DeployError(f"invalid number of workers ({desired.workers})", remedy=f"Use 0 to {WORKERS_MAX}.")


def active_members(members: Sequence[Member], role: Role) -> list[Member]:
    """Return the members of a role that the provider is not already terminating."""
    return [m for m in members if m.machine.role is role and m.machine.state is not MachineState.LEAVING]


def surplus(
    members: Sequence[Member], desired: DesiredCluster, volumes: Mapping[str, MachineVolumes] | None = None
) -> list[Member]:
    """Return the members to remove in order to reach the desired counts, those without `volumes` first."""
    to_remove: list[Member] = []
    for role in Role:
        active = active_members(members, role)
        by_loss: dict[_Loss, list[Member]] = defaultdict(list)
        for member in active:
            by_loss[_loss(member, (volumes or {}).get(member.machine.id, MachineVolumes()))].append(member)
        for loss in sorted(by_loss):
            candidates = by_loss.pop(loss)
            others = Counter(member.machine.zone for group in by_loss.values() for member in group)
            keep = max(desired.counts[role] - others.total(), 0)
            to_remove += _pick_for_removal(candidates, keep=keep, others_by_zone=others)
    return to_remove


def _loss(member: Member, volumes: MachineVolumes) -> _Loss:
    if volumes.local or (volumes.cluster and not member.is_ready):
        return _Loss.VOLUMES
    # It never joined, or an interrupted removal made it leave. A stopped machine may have lost its node with its data.
    has_no_node = member.node is None or (member.node.availability == "drain" and not member.is_ready)
    if has_no_node and member.machine.state is not MachineState.STOPPED:
        return _Loss.NOT_A_NODE
    if not volumes.is_complete:
        return _Loss.UNKNOWN
    return _Loss.MOVABLE_VOLUMES if volumes.cluster else _Loss.NO_VOLUMES


def _pick_for_removal(members: Sequence[Member], *, keep: int, others_by_zone: Counter[str]) -> list[Member]:
    """Pick idle members first, so that an interrupted command picks the same ones again; then from the fullest zone."""
    idle = [member for member in reversed(members) if _is_idle(member)]
    to_remove = sorted(idle, key=lambda member: member.is_ready)[: max(len(members) - keep, 0)]
    zones: dict[str, list[tuple[int, Member]]] = defaultdict(list)
    for position, member in enumerate(sorted(members, key=lambda member: not _is_leader(member))):
        if not _is_idle(member):
            zones[member.machine.zone].append((position, member))

    def priority(zone: str) -> tuple[int, int, str]:
        return -len(zones[zone]) - others_by_zone[zone], -zones[zone][-1][0], zone

    fullest = list(map(priority, zones))
    heapq.heapify(fullest)
    while len(members) - len(to_remove) > keep:
        zone = heapq.heappop(fullest)[2]
        zone_members = zones[zone]
        to_remove.append(zone_members.pop()[1])
        if zone_members:
            heapq.heappush(fullest, priority(zone))
    return to_remove


def _is_idle(member: Member) -> bool:
    return not member.is_ready or (member.node is not None and member.node.availability == "drain")


def _is_leader(member: Member) -> bool:
    return member.node is not None and member.node.is_leader


def deleted_managers(cluster_state: ClusterState, desired: DesiredCluster) -> list[Node]:
    """Return the unreachable managers whose cloud machines no longer exist, if the deployment needs new ones."""
    machine_ids = {m.machine.id for role in Role for m in active_members(cluster_state.members, role)}
    # A new machine with a deleted one's address is matched with its node.
    nodes = (*cluster_state.unmatched_nodes, *(member.node for member in cluster_state.members if member.node))
    managers = [node for node in nodes if node.is_manager and node.machine_label]
    if sum(node.machine_label in machine_ids for node in managers) >= desired.managers:
        return []
    return [node for node in managers if node.machine_label not in machine_ids and node.reachability != "reachable"]


def is_manager(member: Member) -> bool:
    """Use the node's role if there is a node: administrators may promote and demote."""
    return member.machine.role is Role.MANAGER if member.node is None else member.node.is_manager


def in_upgrade_order(members: Sequence[Member]) -> list[Member]:
    """Order managers before workers: unhealthy managers first, and the leader last to cause only one election."""
    return sorted(members, key=lambda member: (not is_manager(member), member.is_ready, _is_leader(member)))


def missing_managers(raft: Mapping[str, Any], *, excluding: str = "") -> list[str]:
    """Return the managers in `raft status` that are not up-to-date voters, ignoring the node `excluding`."""
    return [
        m["Hostname"] or m["NodeID"] for m in raft["Members"] if m["NodeID"] != excluding and not _is_current_voter(m)
    ]


def is_voting(raft: Mapping[str, Any], node_id: str) -> bool:
    return any(member["NodeID"] == node_id and _is_current_voter(member) for member in raft["Members"])


def _is_current_voter(manager: Mapping[str, Any]) -> bool:
    return is_current_voter(is_voter=bool(manager["Voter"]), lag=manager["Lag"] or 0)


def keeps_quorum_without(raft: Mapping[str, Any], node_id: str) -> bool:
    """Return whether the remaining managers have a majority among themselves once this one is removed."""
    others = len([member for member in raft["Members"] if member["NodeID"] != node_id])
    return is_majority(others - len(missing_managers(raft, excluding=node_id)), of=others)
