"""The state of a deployment: its machines, each with its node, as the provider and the managers report them. No I/O."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from pyswarm.deploy.machines.interface import DeployError, Machine, MachineState


@dataclass(frozen=True)
class Node:
    id: str
    hostname: str = ""
    address: str = ""
    state: str = "ready"
    availability: str = "active"
    is_manager: bool = False
    reachability: str = ""
    """Empty while the node is not a member of the Raft group."""
    is_leader: bool = False
    version: str = ""
    problems: tuple[str, ...] = ()
    manager_address: str = ""
    """HOST:PORT of a manager's API."""
    machine_label: str = ""
    """The id of its cloud machine, which the boot service sets as a label."""


@dataclass(frozen=True)
class Member:
    machine: Machine
    node: Node | None

    @property
    def is_ready(self) -> bool:
        return not self.not_ready_reason

    @property
    def not_ready_reason(self) -> str:
        """Why the member is not ready, or "" if it is ready."""
        if self.machine.state is not MachineState.RUNNING:
            return f"the machine is {self.machine.state}"
        if self.node is None:
            return "it has not joined"
        if self.node.state != "ready":
            return f"its node is {self.node.state}"
        if self.node.is_manager and self.node.reachability != "reachable":
            return "the other managers cannot reach it"
        return ""


@dataclass(frozen=True)
class ClusterState:
    members: tuple[Member, ...]
    unmatched_nodes: tuple[Node, ...] = ()
    """Nodes on none of the deployment's machines."""
    query_error: str = ""
    """Why no manager could list the nodes. If this is set, no member has a node."""


def cluster_state_of(
    machines: Sequence[Machine],
    nodes: Sequence[Node],
    *,
    node_ids: Mapping[str, str] | None = None,
    query_error: str = "",
) -> ClusterState:
    """Match machines to nodes by `node_ids`, or by the label of a cloud's nodes.

    Addresses change and repeat, so they match only what is left: nodes joined by hand or by an earlier release.
    """
    node_ids = node_ids or {}
    machine_ids = {node_ids[machine.id]: machine.id for machine in machines if machine.id in node_ids}
    listed = {machine.id for machine in machines}
    by_machine: dict[str, Node] = {}
    by_address: dict[str, Node] = {}
    # A machine that has joined again also has a dead node. The ready node is sorted last, so it takes precedence.
    for node in sorted(nodes, key=lambda node: node.state == "ready"):
        if (machine_id := machine_ids.get(node.id, node.machine_label)) in listed:
            by_machine[machine_id] = node
        elif node.address:
            by_address[node.address] = node
    # An address may already belong to a new machine while a stopped one is still listed.
    for machine in sorted(machines, key=lambda machine: machine.state is not MachineState.RUNNING):
        if machine.id not in by_machine and machine.id not in node_ids and machine.address in by_address:
            by_machine[machine.id] = by_address.pop(machine.address)
    ordered = sorted(machines, key=lambda machine: (machine.role, len(machine.id), machine.id))
    members = tuple(Member(machine, by_machine.get(machine.id)) for machine in ordered)
    matched_ids = {member.node.id for member in members if member.node}
    return ClusterState(members, tuple(node for node in nodes if node.id not in matched_ids), query_error)


def parse_json_lines(output: str) -> list[Any]:
    """Parse one JSON object per line. Lines printed by the user's login scripts are ignored."""
    try:
        return [json.loads(line) for line in output.split("\n") if line.startswith('{"')]
    except (ValueError, RecursionError) as error:
        raise DeployError(
            f"a machine returned invalid JSON: {error}",
            remedy="Make sure that its login scripts print nothing in non-interactive sessions.",
        ) from error


def parse_node(inspected: Mapping[str, Any]) -> Node:
    """Parse one object of `node inspect`, whose keys are Docker's and stable."""
    status, manager = inspected["Status"], inspected.get("ManagerStatus", {})
    return Node(
        id=inspected["ID"],
        hostname=inspected["Description"]["Hostname"],
        address=status.get("Addr", ""),
        state=status.get("State", "unknown"),
        availability=inspected["Spec"]["Availability"],
        is_manager=inspected["Spec"]["Role"] == "manager",
        reachability=manager.get("Reachability", ""),
        manager_address=manager.get("Addr", ""),
        is_leader=manager.get("Leader", False),
        version=inspected["Description"].get("Engine", {}).get("EngineVersion", ""),
        machine_label=inspected["Description"].get("Engine", {}).get("Labels", {}).get("machine", ""),
        problems=tuple(f"{problem['What']}. {problem['Remedy']}" for problem in status.get("NetworkProblems", ())),
    )
