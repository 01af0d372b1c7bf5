"""Stop a project's services, and tell which ones do not run."""

from collections.abc import Collection, Sequence

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.library.progress import Progress
from pyswarm.cli.library.projects.selection import in_dependency_order
from pyswarm.cli.library.up.plan import DeployedStack
from pyswarm.cli.library.volumes.kept_warnings import kept_warnings
from pyswarm.cli.library.waits.tasks import wait_until_stopped
from pyswarm.cli.records import TaskList
from pyswarm.proto.model.health import HealthReason
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.states import NodeState


async def stop_services(
    client: ControlClient, services: Sequence[Service], names: Collection[str], progress: Progress
) -> None:
    """Stop the named ones of a stack's `services`, dependents first, and wait until their tasks have ended."""
    for group in reversed(in_dependency_order(services, names)):
        for service in group:
            await client.set_stopped(service, is_stopped=True)
            progress.step(f"Stopping service {service.spec.name}")
        await wait_for_stop(client, await client.tasks(service_ids=[service.id for service in group]))


async def wait_for_stop(client: ControlClient, listing: TaskList) -> None:
    """Wait until these tasks have stopped, except on nodes that are down."""
    lost = {node.id for node in listing.nodes.values() if node.status.state is NodeState.DOWN}
    unreachable = {task.node_id for task in listing.tasks if task.node_id in lost and not task.state.is_terminal}
    notices.warn_each(
        f"node {listing.hostname(node_id)} is down: any tasks that still run there are stopped when it returns"
        for node_id in sorted(unreachable)
    )
    await wait_until_stopped(
        client, [task.id for task in listing.tasks if task.node_id not in lost], notify=notices.note
    )
    notices.warn_each(await kept_warnings(client, listing))


def has_ended(stack: DeployedStack, name: str) -> bool:
    """Whether a service has completed, has failed for good, or was stopped."""
    state = stack.states[name]
    return state.has_completed or state.has_given_up or state.health.reason == HealthReason.STOPPED
