"""`pyswarm deploy stop|start`."""

from dataclasses import replace

import click

from pyswarm.cli.command_classes import Command
from pyswarm.deploy.machines import records
from pyswarm.deploy.machines.commands import selection, shared
from pyswarm.deploy.machines.interface import DeployError, DiscoveryFilter, Role
from pyswarm.deploy.machines.steps import power
from pyswarm.deploy.machines.steps.cluster import Cluster
from pyswarm.deploy.machines.steps.context import update_context
from pyswarm.deploy.machines.steps.deployment import Deployment
from pyswarm.deploy.machines.steps.firewall import admit_caller
from pyswarm.deploy.machines.steps.polling import wait_until_ready
from pyswarm.deploy.machines.steps.prices import price_text
from pyswarm.proto.errors import SwarmError


@click.command(
    cls=Command,
    help="Stop a cloud's machines and keep their disks. Shows what the stopped cluster costs.",
    epilog=shared.example("stop --name shop"),
)
@shared.name_option
@selection.place_options
@shared.yes_option
def stop(name: str | None, provider: str, yes: bool, **place: str) -> None:
    entry = selection.select(name, provider, DiscoveryFilter(**place), yes=yes)
    with selection.opened(entry, shared.interaction_of(yes=yes)) as deployment:
        cloud = power.stoppable(deployment)
        _require_machines(deployment)
        if not entry.is_local:
            deployment.interaction.confirm("Only its record or the cloud's console can start it again. Stop it?")
        try:
            admit_caller(deployment)
        except SwarmError as error:  # the machines can be stopped without ssh
            deployment.report(f"Warning: failed to admit your address: {error.message}")
        power.stop(deployment)
        click.echo(f"{deployment.name} is stopped. Until `pyswarm deploy down`, it still costs:")
        click.echo(price_text(cloud.stopped_price(deployment.record.desired)))
        if entry.is_local:
            click.echo(f"\nTo continue: pyswarm deploy start --name {deployment.name}")


@click.command(
    cls=Command,
    help="Start stopped machines, and wait for their nodes and services.",
    epilog=shared.example("start --name shop"),
)
@shared.name_option
@shared.timeout_option
def start(name: str | None, timeout: float) -> None:
    deployment = Deployment(records.existing(name), shared.interaction_of(timeout=timeout))
    cloud = power.stoppable(deployment)
    with records.locked(deployment.directory, expected=deployment.record):
        _require_machines(deployment)
        if not deployment.record.cluster_id:
            raise DeployError(f"{deployment.name} was not completely created", remedy=_up_remedy(deployment))
        _require_manager(deployment)
        cloud.start()
        deployment = admit_caller(deployment)
        power.wait_for_daemons(deployment, lambda machine: machine.role is Role.MANAGER)
        # A machine that was deleted meanwhile may never be replaced, so do not wait for it.
        desired = deployment.record.desired
        roles = [machine.role for machine in power.expected_machines(deployment)]
        managers, workers = (min(roles.count(role), desired.counts[role]) for role in Role)
        present, cluster = replace(desired, managers=managers, workers=workers), Cluster(deployment)
        # The context comes first: if a worker stays dead, the user needs it to fail that worker's volumes over.
        context = update_context(deployment, power.wait_for_managers(deployment, cluster))
        power.wait_for_daemons(deployment, lambda machine: machine.role is Role.WORKER)
        cluster_state = wait_until_ready(deployment, cluster, present)
        shared.echo_cluster_state(cluster_state, load_balancer=deployment.load_balancer_address())
        if present != desired:
            raise DeployError(
                f"{deployment.name} runs, but some machines are gone or did not start", remedy=_up_remedy(deployment)
            )
        power.wait_for_services(deployment, cluster)
    click.echo(f"\n{deployment.name} is running{f', with the context {context}' if context else ''}.")


def _require_machines(deployment: Deployment) -> None:
    if not deployment.provider.machines():
        raise DeployError(
            f"{deployment.name} has no machines",
            remedy="Check that the credentials are those of its account. `pyswarm deploy down` deletes what remains.",
        )


def _require_manager(deployment: Deployment) -> None:
    if not any(machine.role is Role.MANAGER for machine in deployment.provider.machines()):
        raise DeployError(
            f"{deployment.name} has no manager machine left, so nothing was started",
            remedy="To save the workers' volumes, start them in the cloud's console. docs/guides/managers.md "
            f"explains how to restore a backup; `pyswarm deploy down --name {deployment.name}` deletes everything.",
        )


def _up_remedy(deployment: Deployment) -> str:
    return f"`pyswarm deploy up {deployment.record.provider} --name {deployment.name}` creates what is missing."
