"""Decide which machines to remove, in which order to upgrade them, and when a manager can be spared. Pure."""

import heapq
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from pyswarm.common.rules.quorum import is_current_voter, is_majority
from pyswarm.deploy.machines.interface import DeployError, DesiredCluster, MachineState, Role
from pyswarm.deploy.machines.steps.cluster_state import Member

MANAGERS = (1, 3, 5, 7)
WORKERS_MAX = 5000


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


def surplus(members: Sequence[Member], desired: DesiredCluster) -> list[Member]:
    """Return the members to remove in order to reach the desired counts."""
    return [m for role in Role for m in _pick_for_removal(active_members(members, role), keep=desired.counts[role])]


def _pick_for_removal(members: Sequence[Member], *, keep: int) -> list[Member]:
    """Pick idle members first, so that an interrupted command picks the same ones again; then from the fullest zone."""
    idle = [member for member in reversed(members) if _is_idle(member)]
    to_remove = sorted(idle, key=lambda member: member.is_ready)[: max(len(members) - keep, 0)]
    zones: dict[str, list[tuple[int, Member]]] = defaultdict(list)
    for position, member in enumerate(sorted(members, key=lambda member: not _is_leader(member))):
        if not _is_idle(member):
            zones[member.machine.zone].append((position, member))
    fullest = [(-len(zone_members), -zone_members[-1][0], zone) for zone, zone_members in zones.items()]
    heapq.heapify(fullest)
    while len(members) - len(to_remove) > keep:
        zone = heapq.heappop(fullest)[2]
        zone_members = zones[zone]
        to_remove.append(zone_members.pop()[1])
        if zone_members:
            heapq.heappush(fullest, (-len(zone_members), -zone_members[-1][0], zone))
    return to_remove


def _is_idle(member: Member) -> bool:
    return not member.is_ready or (member.node is not None and member.node.availability == "drain")


def _is_leader(member: Member) -> bool:
    return member.node is not None and member.node.is_leader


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
