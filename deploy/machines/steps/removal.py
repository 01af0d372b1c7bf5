"""Plan which machines `up` and `scale` delete, and describe their data and the effect on services. Changes nothing."""

from collections.abc import Sequence
from dataclasses import dataclass

from google.protobuf.json_format import ParseDict

from pyswarm.cli.view.cluster.node_loss import cost_warnings
from pyswarm.common.printable import escape_line
from pyswarm.deploy.machines.interface import DeployError, Machine, MachineState, Role, StoppableProvider
from pyswarm.deploy.machines.steps.cluster import Cluster, machine_named, no_manager_error
from pyswarm.deploy.machines.steps.cluster_state import ClusterState, Member, parse_json_lines
from pyswarm.deploy.machines.steps.deployment import Deployment
from pyswarm.deploy.machines.steps.policy import MachineVolumes, active_members, surplus
from pyswarm.deploy.machines.steps.volumes import read_volumes
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.node_loss import NodeLossReport
from pyswarm.proto.v1 import control_pb2


@dataclass(frozen=True)
class Removal:
    machines: Sequence[Machine] = ()
    notices: Sequence[str] = ()
    """What the user must read before confirming."""


def plan_removal(deployment: Deployment, cluster: Cluster, current: ClusterState, named: Sequence[Machine]) -> Removal:
    """Plan to remove the `named` machines, or else those that the record has no place for."""
    desired = deployment.record.desired
    if deployment.spec.has_named_machines:
        named = _unlisted_machines(deployment, current)
    if named:
        ids = {machine.id for machine in named}
        members = [member for member in _state_unless_stopped(deployment, cluster).members if member.machine.id in ids]
        volumes = read_volumes(deployment, cluster, members)
        notices = [_notice(m.machine, volumes[m.machine.id], "drained and removed") for m in members]
        return Removal(named, [*notices, *_cost_notices(cluster, members)])
    roles = {member.machine.role for member in surplus(current.members, desired)}
    if deployment.spec.has_named_machines or not roles:
        return Removal()
    cluster_state = _answered_state(deployment, cluster)
    members = [member for role in sorted(roles) for member in active_members(cluster_state.members, role)]
    volumes = read_volumes(deployment, cluster, members)
    machines = [member.machine for member in surplus(members, desired, volumes)]
    notices = [_notice(machine, volumes[machine.id], "drained and removed") for machine in machines]
    notices += _cost_notices(cluster, [member for member in members if member.machine in machines])
    notices += [
        f"Warning: {m.machine.id} stays, and must become ready first: {m.not_ready_reason}. "
        f"To remove it instead: `pyswarm deploy scale --name {deployment.name} --remove {m.machine.id}`."
        for m in members
        if not m.is_ready and m.machine not in machines
    ]
    return Removal(machines, notices)


def plan_replacement(deployment: Deployment, cluster: Cluster, current: ClusterState, names: Sequence[str]) -> Removal:
    """Plan `up --replace`."""
    if not names:
        return Removal()
    scale = f"pyswarm deploy scale --name {deployment.name}"
    ids = {machine_named([member.machine for member in current.members], name).id for name in names}
    if surplus(current.members, deployment.record.desired):
        raise DeployError(
            "cannot replace machines while the deployment has more than it should",
            remedy=f"Keep the counts, or remove the machine with `{scale} --remove MACHINE`.",
        )
    members = [m for m in _answered_state(deployment, cluster).members if m.machine.id in ids]
    if ready := [member.machine.id for member in members if member.is_ready]:
        raise DeployError(
            f"--replace is for dead machines, and these are ready: {', '.join(ready)}",
            remedy=f"To retire a working machine, add machines with `{scale}`, and then use its --remove.",
        )
    volumes = read_volumes(deployment, cluster, members)
    notices = [_notice(m.machine, volumes[m.machine.id], "deleted and replaced by an empty machine") for m in members]
    if any(on_machine.local for on_machine in volumes.values()):
        notices.append("Services wait for lost volumes. `pyswarm volume restore` brings back those with a backup.")
    return Removal([member.machine for member in members], notices)


def _unlisted_machines(deployment: Deployment, current: ClusterState) -> list[Machine]:
    record = deployment.record
    listed = {machine for role in Role for machine in record.options.machines(role)}
    unlisted = [member.machine for member in current.members if member.machine.id not in listed]
    managers = [member.machine for member in active_members(current.members, Role.MANAGER)]
    if record.cluster_id and managers and all(machine in unlisted for machine in managers):
        deployment.report("Warning: all managers are replaced. Nodes that are offline now will not find the new ones.")
    return unlisted


def _state_unless_stopped(deployment: Deployment, cluster: Cluster) -> ClusterState:
    """Return the state. Raise if the volumes are unknown only because the managers' machines are stopped."""
    cluster_state = cluster.state()
    managers = active_members(cluster_state.members, Role.MANAGER)
    is_stopped = any(member.machine.state is MachineState.STOPPED for member in managers)
    if cluster_state.query_error and is_stopped and isinstance(deployment.provider, StoppableProvider):
        raise DeployError(
            "the managers are stopped, so the volumes of the machines are unknown",
            remedy=f"Run `pyswarm deploy start --name {deployment.name}` first.",
        )
    return cluster_state


def _answered_state(deployment: Deployment, cluster: Cluster) -> ClusterState:
    cluster_state = _state_unless_stopped(deployment, cluster)
    if cluster_state.query_error and deployment.record.cluster_id:
        raise no_manager_error(cluster_state)
    if cluster_state.query_error:
        raise DeployError(
            "cannot remove machines before the cluster has formed",
            remedy="Finish `pyswarm deploy up` with the previous counts, or start over after `pyswarm deploy down`.",
        )
    return cluster_state


def _cost_notices(cluster: Cluster, members: Sequence[Member]) -> list[str]:
    """Return the managers' prediction. `_notice` names the volumes, including those that no service uses."""
    flags = [f"--without={member.node.id}" for member in members if member.node]
    if not flags:
        return []
    result = cluster.attempt("why", "--drained", "--format", "json", *flags)
    reports = parse_json_lines(result.output)
    if not reports:
        return [f"Warning: the effect on services is unknown. {escape_line(' '.join(result.errors.split()))}"]
    message = ParseDict(reports[-1], control_pb2.NodeLossReport(), ignore_unknown_fields=True)
    warnings = [f"  - {escape_line(text)}" for text in cost_warnings(from_message(message, NodeLossReport))]
    return ["Warning: on the remaining machines, not counting new ones:", *warnings] if warnings else []


def _notice(machine: Machine, volumes: MachineVolumes, action: str) -> str:
    sentences = [f"{machine.id} ({machine.role}) will be {action}."]
    if volumes.local:
        sentences.append(f"The cluster loses its volumes: {', '.join(volumes.local)}.")
    if volumes.cluster:
        sentences.append(f"Its cluster volumes must move first: {', '.join(volumes.cluster)}.")
    if not volumes.is_complete:
        sentences.append("The managers cannot ask its node, so it may have volumes that are not named here.")
    return " ".join(sentences)
