"""Remove nodes from the cluster before deleting their machines: drain, demote one at a time, then remove."""

from collections.abc import Sequence

from pyswarm.deploy.machines.interface import DeployError, Machine
from pyswarm.deploy.machines.steps.cluster import Cluster
from pyswarm.deploy.machines.steps.cluster_state import Member, Node
from pyswarm.deploy.machines.steps.deployment import Deployment, checked_output
from pyswarm.deploy.machines.steps.policy import in_upgrade_order, keeps_quorum_without, missing_managers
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
    members: list[Member] = []

    def no_manager() -> Pending:
        cluster_state = cluster.state(excluding=ids)
        members[:] = [each for each in cluster_state.members if each.machine.id in ids]
        return {"a remaining manager": cluster_state.query_error} if cluster_state.query_error else {}

    wait_until(deployment, no_manager)
    nodes = [(each, each.node) for each in in_upgrade_order(members) if each.node]
    # Drain all of them first, or tasks would move to the node that is removed next.
    for member, node in nodes:
        deployment.report(f"{member.machine.id}: draining")
        cluster.run("node", "update", "--availability", "drain", node.id)
    for member, node in nodes:
        drain = ("node", "update", "--availability", "drain", "--wait", node.id)
        result = cluster.attempt(*drain, timeout_seconds=_DRAIN_SECONDS)
        checked_output(result, f"{member.machine.id} was not drained, so no machine was removed", remedy=_DRAIN_REMEDY)
    for member, node in nodes:
        if node.is_manager or node.reachability:
            _demote(deployment, cluster, member.machine, node)
        if member.is_ready:
            _leave(deployment, member.machine)
        if node.state == "down":
            # It was not drained, so its cluster volumes have not moved. Without --force, the managers refuse if it has
            # any.
            result = cluster.attempt("node", "rm", node.id)
            checked_output(result, f"{member.machine.id} was not removed", remedy=_DOWN_REMEDY.format(node.id))
        else:
            cluster.run("node", "rm", "--force", node.id)
        deployment.report(f"{member.machine.id}: has left the cluster")


def _demote(deployment: Deployment, cluster: Cluster, machine: Machine, node: Node) -> None:
    def too_few() -> Pending:
        raft = cluster.raft(cluster.manager)
        if raft is None:
            return {"the managers": "they have no quorum"}
        if keeps_quorum_without(raft, node.id):
            return {}
        return dict.fromkeys(missing_managers(raft, but=node.id), f"it is needed for quorum without {machine.id}")

    def still_votes() -> Pending:
        cluster_state = cluster.state(excluding=[machine.id])
        if cluster_state.query_error:
            return {"a remaining manager": cluster_state.query_error}
        votes = any(each.node and each.node.id == node.id and each.node.reachability for each in cluster_state.members)
        return {machine.id: "it is still one of the managers"} if votes else {}

    wait_until(deployment, too_few)
    deployment.report(f"{machine.id}: demoting to worker")
    cluster.run("node", "demote", node.id)
    wait_until(deployment, still_votes)


def _leave(deployment: Deployment, machine: Machine) -> None:
    """Ask the node to leave. A failure is only a warning: its certificate is void once its node is removed."""
    try:
        result = deployment.provider.shell(machine).run("pyswarm", "leave", "--force", timeout_seconds=_LEAVE_SECONDS)
        checked_output(result, f"`pyswarm leave` failed on {machine.id}")
    except (Unreachable, DeployError) as error:
        deployment.report(f"Warning: {error.message}")
