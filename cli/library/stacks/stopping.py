"""Stop a project's services, and tell which ones do not run."""

from collections.abc import Collection, Sequence

import click

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.commands.compose.down import wait_for_stop
from pyswarm.cli.library.projects.selection import in_dependency_order
from pyswarm.cli.library.up.plan import DeployedStack
from pyswarm.proto.model.health import HealthReason
from pyswarm.proto.model.objects import Service


async def stop_services(client: ControlClient, services: Sequence[Service], names: Collection[str]) -> None:
    """Stop the named ones of a stack's `services`, dependents first, and wait until their tasks have ended."""
    for group in reversed(in_dependency_order(services, names)):
        for service in group:
            await client.set_stopped(service, is_stopped=True)
            click.echo(f"Stopping service {service.spec.name}")
        await wait_for_stop(client, await client.tasks(service_ids=[service.id for service in group]))


def has_ended(stack: DeployedStack, name: str) -> bool:
    """Whether a service has completed, has failed for good, or was stopped."""
    state = stack.states[name]
    return state.has_completed or state.has_given_up or state.health.reason == HealthReason.STOPPED
