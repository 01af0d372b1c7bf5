"""Wait until promotions and demotions have taken effect. The managers complete them even if nobody waits."""

from asyncio import sleep, timeout
from collections.abc import Sequence
from typing import Final

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.view.cluster.nodes import pending_role_change
from pyswarm.common.clients.ca_status import external_ca_statuses
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.rules.node_names import node_name
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import NodeState, Role

WAIT_SECONDS: Final = 20.0
NOTICE_DELAY_SECONDS: Final = 3.0
POLL_SECONDS: Final = 0.1
READ_SECONDS_MAX: Final = 3.0


async def wait_for_roles(
    client: ControlClient, changed: Sequence[Node], *, demotes_self: bool
) -> dict[str, SwarmError]:
    """Wait for the role changes. Return the errors that the user must fix, by node id; slow changes only get a warning.

    `changed` has the nodes with their new specs. `demotes_self` means that the connected manager is being demoted.
    """
    pending = [node for node in changed if pending_role_change(node)]
    began_at, has_notified = SYSTEM_CLOCK.monotonic(), False
    while pending := await _still_pending(client, pending, demotes_self=demotes_self):
        waited_seconds = SYSTEM_CLOCK.monotonic() - began_at
        if waited_seconds >= WAIT_SECONDS:
            break
        if waited_seconds >= NOTICE_DELAY_SECONDS and not has_notified:
            has_notified = True
            notices.note(f"Waiting for the new role of {', '.join(map(node_name, pending))} to take effect.")
        await sleep(POLL_SECONDS)
    errors = {node.id: error for node in pending if (error := await _promotion_error(client, node))}
    notices.warn_each(pending_role_change(node) for node in pending if node.id not in errors)
    return errors


async def _still_pending(client: ControlClient, pending: list[Node], *, demotes_self: bool) -> list[Node]:
    try:
        async with timeout(READ_SECONDS_MAX):
            nodes = [await client.node(node.id) for node in pending]
    except (SwarmError, TimeoutError):
        # A demoted manager stops answering. Otherwise the leader may be changing, and the next poll tries again.
        return [] if demotes_self else pending
    return [node for node in nodes if pending_role_change(node)]


async def _promotion_error(client: ControlClient, node: Node) -> SwarmError | None:
    if node.spec.role is not Role.MANAGER:
        return None
    name = node_name(node)
    subject = f"{name} is not a manager yet"
    outcome = f"the promotion then completes, unless you run `pyswarm node demote {name}`."
    if node.status.state in (NodeState.DOWN, NodeState.DISCONNECTED):
        return FailedPrecondition(f"{subject}: it is {node.status.state.name.lower()}", remedy=f"Start it; {outcome}")
    try:
        standings = (await client.raft_status()).group.standings
    except SwarmError as error:
        notices.warn(f"failed to check why {name} has not joined the managers: {error.message}")
    else:
        for failure in (failure for standing in standings for failure in standing.report.join_failures):
            if failure.node_id == node.id:
                remedy = f"{failure.remedy}\nThe node keeps trying; {outcome}"
                return FailedPrecondition(f"{subject}: {failure.message}", remedy=remedy)
    try:
        statuses = await external_ca_statuses(client.channel)
    except SwarmError as error:
        notices.warn(f"failed to check the external CAs: {error.message}")
        return None
    if not statuses or not all(status.problem for status in statuses):
        return None
    causes = "; ".join(f"the external CA {status.url} {status.problem}" for status in statuses)
    return FailedPrecondition(
        f"{subject}: {causes}", remedy=f"Repair the CA, or set another with `pyswarm update --external-ca`; {outcome}"
    )
