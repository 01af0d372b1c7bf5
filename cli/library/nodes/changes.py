"""Plan and make changes to a node's spec, and remove a node. The managers predict what each would cost."""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.nodes.node_loss import change_request, predict_cost
from pyswarm.cli.library.optimistic_update import update_with_retry
from pyswarm.cli.library.plans import Plan
from pyswarm.cli.library.waits.roles import wait_for_roles
from pyswarm.cli.view.cluster.node_loss import cost_warnings, demotion_note, stops_service
from pyswarm.cli.view.services.moved_files import moved_files_notice
from pyswarm.proto.errors import FailedPrecondition, Problem, SwarmError
from pyswarm.proto.model.node_loss import NodeLossReport
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.spec import NodeSpec
from pyswarm.proto.model.states import Availability, NodeState, Role
from pyswarm.proto.v1.control_pb2 import ExplainNodeLossRequest


class NodeChange(Plan, frozen=True, kw_only=True):
    """`node` is as it was read. The `details` are notes, such as on the files that moved tasks lose."""

    node: Node
    spec: NodeSpec

    async def apply(self, client: ControlClient) -> None:
        if self.spec != self.node.spec:
            await update_with_retry(
                lambda: client.node(self.node.id), lambda node: client.update_node(node, self.spec), current=self.node
            )


async def change_node(
    client: ControlClient, name: str, change: Callable[[NodeSpec], NodeSpec], *, shown: Sequence[Problem] = ()
) -> Node:
    """Plan and apply, and return the node as it was before. Warnings that were not `shown` yet become notices."""
    plan = await plan_change(client, name, change)
    await plan.apply(client)

    notices.warn_each(warning for warning in plan.warnings if warning not in shown)
    for line in plan.details:
        notices.note(line)
    return plan.node


async def plan_availability(client: ControlClient, name: str, availability: Availability) -> NodeChange:
    return await plan_change(client, name, lambda spec: replace(spec, availability=availability))


async def plan_change(client: ControlClient, name: str, change: Callable[[NodeSpec], NodeSpec]) -> NodeChange:
    node = await client.node(name)
    spec = change(node.spec)
    if spec == node.spec:
        return NodeChange(effect="Nothing changes.", version=node.version, node=node, spec=spec)

    report = await predict_cost(client, change_request({node.id: spec}))
    notes = [await _files_notice(client, node, report)]
    if node.spec.role is Role.MANAGER and spec.role is Role.WORKER:
        notes.append(demotion_note(report.losses[0].quorum))

    stops = stops_service(report.losses[0])
    return NodeChange(
        effect=_effect(node.spec, spec, stops_service=stops),
        details=tuple(filter(None, notes)),
        warnings=tuple(map(Problem, cost_warnings(report))),
        is_risky=stops and node.spec.availability is not Availability.DRAIN,
        version=node.version,
        node=node,
        spec=spec,
    )


async def wait_for_role(
    client: ControlClient, nodes: Sequence[Node], role: Role, *, connected_id: str
) -> dict[str, SwarmError]:
    """Like `wait_for_roles`, for nodes as they were before. Read `connected_id` before a manager is demoted."""
    changed = [replace(node, spec=replace(node.spec, role=role)) for node in nodes]
    demotes_self = role is Role.WORKER and any(node.id == connected_id for node in nodes)
    return await wait_for_roles(client, changed, demotes_self=demotes_self)


async def remove_node(client: ControlClient, name: str, *, force: bool) -> None:
    """Remove a node, and warn of what is lost with it."""
    node = await client.node(name)
    report = await predict_cost(client, ExplainNodeLossRequest(nodes=[node.id]))
    warnings = [f"without {name}, {warning}" for warning in cost_warnings(report, with_remedies=False)]

    try:
        # A subclass of the client may add this function to its own method.
        await ControlClient.remove_node(client, node.id, force=force)
    except FailedPrecondition:
        # Show what forcing it would cost. The refusal of a node that is down names its data itself.
        if node.status.state is NodeState.READY and node.role is Role.WORKER:
            notices.warn_each(warnings)
        raise
    notices.warn_each(warnings)


def _effect(old: NodeSpec, new: NodeSpec, *, stops_service: bool) -> str:
    if new.availability is old.availability:
        return "The node's spec changes."
    if new.availability is Availability.ACTIVE:
        return "It can get new tasks again. Running tasks do not move to it."
    if new.availability is Availability.PAUSE:
        return "It keeps its tasks, and gets no new ones."
    if stops_service:
        return "Its tasks stop, and it gets no new ones. Not all of them can move to other nodes."
    return "Its tasks move to other nodes, and it gets no new ones."


async def _files_notice(client: ControlClient, node: Node, report: NodeLossReport) -> str:
    moving_ids = {service.service_id for service in report.losses[0].services if service.destinations}
    if not moving_ids:
        return ""
    listing = await client.tasks(node_ids=[node.id])
    return moved_files_notice(listing, (task for task in listing.tasks if task.service_id in moving_ids))
