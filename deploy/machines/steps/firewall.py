"""Open a cloud's firewall to the caller's current address, before a command needs ssh. caller.py detects it."""

from dataclasses import replace

from pyswarm.deploy.machines import records
from pyswarm.deploy.machines.caller import DETECTED, follow_caller
from pyswarm.deploy.machines.interface import FirewallProvider
from pyswarm.deploy.machines.records import DeploymentRecord
from pyswarm.deploy.machines.steps.deployment import Deployment, Interaction


def lock_and_admit_caller(record: DeploymentRecord, interaction: Interaction) -> DeploymentRecord:
    """Return the updated record, for a command that asks the managers before it takes the lock."""
    if not _follows_caller(record):
        return record
    deployment = Deployment(record, interaction)
    with records.locked(deployment.directory, expected=record):
        return admit_caller(deployment).record


def admit_caller(deployment: Deployment) -> Deployment:
    """Return the deployment with its updated record. Its lock must be held."""
    if not _follows_caller(deployment.record):
        return deployment
    options = follow_caller(deployment.record.options, deployment.report)
    moved = Deployment(replace(deployment.record, options=options), deployment.interaction)
    # Even if the record has this address already: `up` stores it first, and may have been interrupted.
    if isinstance(moved.provider, FirewallProvider):
        moved.provider.admit()
    moved.save(moved.record)
    return moved


def admit_if_moved(deployment: Deployment, before: DeploymentRecord) -> None:
    """Apply a changed --admin-from early, for a step of `up` that needs ssh before `apply`."""
    provider = deployment.provider
    has_moved = deployment.record.options.texts("admin-from") != before.options.texts("admin-from")
    if has_moved and isinstance(provider, FirewallProvider) and provider.machines():
        provider.admit()


def _follows_caller(record: DeploymentRecord) -> bool:
    return bool(record.cluster_id and record.options.texts(DETECTED))
