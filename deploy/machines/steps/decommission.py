"""Remove nodes from the cluster before deleting their machines: drain, demote one at a time, then remove."""

from collections.abc import Collection, Sequence

from pyswarm.deploy.machines.interface import DeployError, Machine
from pyswarm.deploy.machines.steps.cluster import Cluster
from pyswarm.deploy.machines.steps.cluster_state import ClusterState, Node
from pyswarm.deploy.machines.steps.deployment import Deployment, checked_output
from pyswarm.deploy.machines.steps.policy import (
    deleted_managers,
    in_upgrade_order,
    keeps_quorum_without,
    missing_managers,
)
from pyswarm.deploy.machines.steps.polling import Pending, wait_until
from pyswarm.proto.errors import Unreachable

_DRAIN_SECONDS = 3600.0
"""The node's own drain timeout (5 minutes by default) expires much earlier, unless volumes are being copied."""
_LEAVE_SECONDS = 600.0

_DRAIN_REMEDY = (
    "If a task has nowhere to run, move its volumes with `pyswarm volume move`, or change or remove its service. Then "
    "run this command again; the nodes stay drained until then."
)
_DOWN_REMEDY = (
    "If it has cluster volumes, start it again, run `pyswarm volume failover` or `volume restore`, or give them up "
    "with `pyswarm node rm --force {}`. Then run this command again."
)


def decommission(deployment: Deployment, cluster: Cluster, machines: Sequence[Machine]) -> None:
    ids = {machine.id for machine in machines}
    members = [m for m in wait_for_manager(deployment, cluster, excluding=ids).members if m.machine.id in ids]
    nodes = [(member, member.node) for member in in_upgrade_order(members) if member.node]
    # Drain all of them first, or tasks would move to the node that is removed next.
    for member, node in nodes:
        deployment.report(f"{member.machine.id}: draining")
        cluster.run("node", "update", "--availability", "drain", node.id)
    for member, node in nodes:
        drain = ("node", "update", "--availability", "drain", "--wait", node.id)
        result = cluster.attempt(*drain, timeout_seconds=_DRAIN_SECONDS)
        checked_output(result, f"{member.machine.id} was not drained, so no machine was removed", remedy=_DRAIN_REMEDY)
    # The wait for a drain also ends when the node is lost, which the managers may have noticed only meanwhile.
    after_drain = wait_for_manager(deployment, cluster, excluding=ids).members
    lost = {m.node.id for m in (*members, *after_drain) if m.node and m.node.state in ("down", "disconnected")}
    for member, node in nodes:
        if node.is_manager or node.reachability:
            _demote(deployment, cluster, member.machine, node)
        if node.id in lost:
            # The node was not drained, so it may still hold cluster volumes. Without --force, the managers check that.
            result = cluster.attempt("node", "rm", node.id)
            checked_output(result, f"{member.machine.id} was not removed", remedy=_DOWN_REMEDY.format(node.id))
        else:
            if member.is_ready:
                _leave(deployment, member.machine)
            cluster.run("node", "rm", "--force", node.id)
        deployment.report(f"{member.machine.id}: has left the cluster")


def demote_deleted_managers(deployment: Deployment, cluster: Cluster, cluster_state: ClusterState) -> None:
    """Let new managers join, which wait while one is unreachable. The nodes stay, with the records of their volumes."""
    for node in deleted_managers(cluster_state, deployment.record.desired):
        deployment.report(f"{node.machine_label}: the machine no longer exists; demoting its node {node.id}")
        cluster.run("node", "demote", node.id)


def wait_for_manager(deployment: Deployment, cluster: Cluster, *, excluding: Collection[str] = ()) -> ClusterState:
    cluster_state = ClusterState(())

    def get_pending() -> Pending:
        nonlocal cluster_state
        cluster_state = cluster.state(excluding=excluding)
        return {"a remaining manager": cluster_state.query_error} if cluster_state.query_error else {}

    wait_until(deployment, get_pending)
    return cluster_state


def _demote(deployment: Deployment, cluster: Cluster, machine: Machine, node: Node) -> None:
    def pending_quorum() -> Pending:
        raft = cluster.raft(cluster.manager)
        if raft is None:
            return {"the managers": "they have no quorum"}
        if keeps_quorum_without(raft, node.id):
            return {}
        return dict.fromkeys(missing_managers(raft, excluding=node.id), f"it is needed for quorum without {machine.id}")

    def pending_demotion() -> Pending:
        cluster_state = cluster.state(excluding=[machine.id])
        if cluster_state.query_error:
            return {"a remaining manager": cluster_state.query_error}
        is_voter = any(m.node and m.node.id == node.id and m.node.reachability for m in cluster_state.members)
        return {machine.id: "it is still one of the managers"} if is_voter else {}

    wait_until(deployment, pending_quorum)
    deployment.report(f"{machine.id}: demoting to worker")
    cluster.run("node", "demote", node.id)
    wait_until(deployment, pending_demotion)


def _leave(deployment: Deployment, machine: Machine) -> None:
    """Ask the node to leave. A failure is only a warning: removing the node invalidates its certificate anyway."""
    try:
        result = deployment.provider.shell(machine).run("pyswarm", "leave", "--force", timeout_seconds=_LEAVE_SECONDS)
        checked_output(result, f"`pyswarm leave` failed on {machine.id}")
    except (Unreachable, DeployError) as error:
        deployment.report(f"Warning: {error.message}")
