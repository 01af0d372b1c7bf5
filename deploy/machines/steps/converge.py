"""`up` and `scale`: validate, show the price, confirm, and then converge a deployment on its new record.

New machines are ready before old ones are removed, so that tasks and the managers' quorum have somewhere to move.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from pyswarm.common.rules.quorum import is_majority
from pyswarm.common.upgrade_paths import is_too_old
from pyswarm.deploy.machines import artefacts, records
from pyswarm.deploy.machines.cloud_options import AUTO_REPLACE_OPTION, auto_replaces, registries_of
from pyswarm.deploy.machines.interface import (
    DataLossWarning,
    DeployError,
    DesiredCluster,
    JoinStateProvider,
    Machine,
    MachineState,
    Price,
    Role,
    StoppableProvider,
)
from pyswarm.deploy.machines.records import DeploymentRecord
from pyswarm.deploy.machines.steps import boot_options
from pyswarm.deploy.machines.steps.bootstrap import form_cluster
from pyswarm.deploy.machines.steps.cluster import Cluster
from pyswarm.deploy.machines.steps.cluster_state import ClusterState, cluster_state_of
from pyswarm.deploy.machines.steps.decommission import decommission, demote_deleted_managers, wait_for_manager
from pyswarm.deploy.machines.steps.deployment import Deployment, run_parallel
from pyswarm.deploy.machines.steps.firewall import admit_if_moved, closed_port_warnings, wider_access_warnings
from pyswarm.deploy.machines.steps.policy import active_members, validate_counts
from pyswarm.deploy.machines.steps.polling import wait_until_ready
from pyswarm.deploy.machines.steps.power import unlock_managers
from pyswarm.deploy.machines.steps.prices import price_text
from pyswarm.deploy.machines.steps.removal import Removal, plan_removal, plan_replacement
from pyswarm.proto.errors import Unreachable


@dataclass(frozen=True)
class _Warnings:
    """What the warnings that the user has seen mean for the confirmation."""

    may_lose_data: bool
    widens_access: bool


@dataclass(frozen=True)
class _Plan:
    """The changes to the existing machines, and the deployment's price afterwards."""

    replacement: Removal
    removal: Removal
    to_start: Sequence[Machine]
    interim: DesiredCluster
    """What the provider applies while the machines of `removal` still exist."""
    price: Price


def converge(
    deployment: Deployment,
    *,
    before: DeploymentRecord | None,
    remove: Sequence[Machine] = (),
    to_replace: Sequence[str] = (),
    is_dry_run: bool = False,
    prepare: Callable[[DeploymentRecord], DeploymentRecord] | None = None,
) -> ClusterState | None:
    """Return the cluster's state once all nodes are ready, or None after a dry run.

    `prepare` runs after the confirmation, under the lock, and creates the key and the package.
    """
    warnings = _validate_and_warn(deployment, before)
    cluster = Cluster(deployment)
    plan = _make_plan(deployment, cluster, before, remove=remove, to_replace=to_replace)

    if is_dry_run:
        for line in deployment.provider.plan(plan.interim):
            deployment.report(line)
        _show_plan(deployment, plan)
        deployment.report("Nothing was changed.")
        return None

    _show_plan(deployment, plan)
    may_lose_data = plan.removal.machines or to_replace or warnings.may_lose_data
    # Even an unchanged record can widen access, if another machine has changed the firewall since.
    exposes_cluster = warnings.widens_access and deployment.record.cluster_id
    may_change_cost = plan.price.items and not _is_unchanged(deployment.record, before)
    if may_lose_data or exposes_cluster or may_change_cost:
        deployment.interaction.confirm("Continue?")

    with records.locked(deployment.directory, expected=before):
        if prepare is not None:
            deployment.record = prepare(deployment.record)
        interim = _save_record(deployment, plan.interim)
        _ready_existing_machines(deployment, cluster, plan, before)
        cluster_state = _apply(deployment, cluster, interim, plan.removal.machines)
        _set_boot_options(deployment, cluster, cluster_state, before)
        return cluster_state


def _validate_and_warn(deployment: Deployment, before: DeploymentRecord | None) -> _Warnings:
    """Raise if the new record cannot be applied, and report the warnings about it."""
    desired = deployment.record.desired
    validate_counts(desired)
    if desired.artefact and is_too_old(desired.artefact.version):
        raise DeployError(
            f"the package {desired.artefact.name} is too old for this version of pyswarm",
            remedy="Use a newer --package. For an existing deployment, run `pyswarm deploy upgrade` with it first.",
        )
    provider_warnings = deployment.provider.check(desired)

    wider_access = wider_access_warnings(deployment) if before else []
    closed_ports = closed_port_warnings(deployment, before) if before else []
    for warning in (*provider_warnings, *wider_access, *closed_ports):
        deployment.report(f"Warning: {warning}")

    return _Warnings(
        may_lose_data=any(isinstance(warning, DataLossWarning) for warning in provider_warnings),
        widens_access=bool(wider_access),
    )


def _make_plan(
    deployment: Deployment,
    cluster: Cluster,
    before: DeploymentRecord | None,
    *,
    remove: Sequence[Machine],
    to_replace: Sequence[str],
) -> _Plan:
    """Query the provider and the cluster. Changes nothing."""
    desired = deployment.record.desired
    current = cluster_state_of(deployment.provider.machines() if before else (), [])
    _require_manager_to_join(deployment, current)

    replacement = plan_replacement(deployment, cluster, current, to_replace)
    removal = plan_removal(deployment, cluster, current, remove)
    return _Plan(
        replacement=replacement,
        removal=removal,
        to_start=_machines_to_start(deployment, current, excluding=[*removal.machines, *replacement.machines]),
        interim=_including_removed(desired, current, removal.machines),
        price=deployment.provider.price(desired),
    )


def _show_plan(deployment: Deployment, plan: _Plan) -> None:
    for line in (*plan.replacement.notices, *plan.removal.notices):
        deployment.report(line)
    if plan.to_start:
        ids = ", ".join(machine.id for machine in plan.to_start)
        deployment.report(f"These stopped machines will be started: {ids}")
    if plan.price.items:
        deployment.report(price_text(plan.price))


def _save_record(deployment: Deployment, interim: DesiredCluster) -> DesiredCluster:
    """Save the new record, which names a stored copy of the package. Return `interim` with the same copy."""
    desired = deployment.record.desired
    if desired.artefact:
        copy = artefacts.stored_copy(
            desired.artefact, deployment.directory, downloads_locally=not deployment.spec.is_self_bootstrapping
        )
        desired = replace(desired, artefact=copy)
        interim = replace(interim, artefact=copy)
    deployment.save(deployment.record.with_desired(desired))
    return interim


def _ready_existing_machines(
    deployment: Deployment, cluster: Cluster, plan: _Plan, before: DeploymentRecord | None
) -> None:
    """Before new machines are created, delete the dead ones, and give the new ones a running cluster to join."""
    if plan.replacement.machines:
        _delete_for_replacement(deployment, cluster, plan.replacement.machines)
    if plan.to_start and isinstance(deployment.provider, StoppableProvider):
        deployment.provider.start()
    if before and before.cluster_id:
        unlock_managers(deployment, plan.to_start, before)
        _make_room_for_managers(deployment, cluster, before)


def _set_boot_options(
    deployment: Deployment, cluster: Cluster, cluster_state: ClusterState, before: DeploymentRecord | None
) -> None:
    offers_auto_replace = AUTO_REPLACE_OPTION.name in {option.name for option in deployment.spec.options}
    if offers_auto_replace:
        boot_options.set_power_options(deployment, cluster_state, manager=cluster.manager)

    # Registries that only the earlier record has must be taken off the machines.
    if registries_of(deployment.record.options) or (before and registries_of(before.options)):
        boot_options.set_registries(deployment, cluster_state)


def _require_manager_to_join(deployment: Deployment, current: ClusterState) -> None:
    """Raise if a new manager would wait forever for a cluster that has lost all its managers."""
    provider = deployment.provider
    if not deployment.record.cluster_id or active_members(current.members, Role.MANAGER):
        return
    if not isinstance(provider, JoinStateProvider) or not provider.has_join_state():
        return
    running = [member.machine for member in current.members if member.machine.state is MachineState.RUNNING]
    if not any(run_parallel(running, lambda machine: _is_promoted(deployment, machine))):
        raise DeployError(
            f"{deployment.name} has no manager machine left, and a new one would have no cluster to join",
            remedy="Save the workers' volumes first; start stopped workers in the cloud's console. Then "
            f"`pyswarm deploy down --name {deployment.name}` deletes everything, and `up` creates a new cluster. "
            "docs/guides/managers.md explains how to restore a backup.",
        )


def _is_promoted(deployment: Deployment, worker: Machine) -> bool:
    try:
        return deployment.machine_info(worker).is_manager
    except (DeployError, Unreachable) as error:
        deployment.report(f"Warning: cannot tell whether {worker.id} was promoted to a manager: {error.message}")
        return False


def _machines_to_start(deployment: Deployment, current: ClusterState, *, excluding: Sequence[Machine]) -> list[Machine]:
    if not isinstance(deployment.provider, StoppableProvider):
        return []
    ids = {machine.id for machine in excluding}
    return [m.machine for m in current.members if m.machine.state is MachineState.STOPPED and m.machine.id not in ids]


def _delete_for_replacement(deployment: Deployment, cluster: Cluster, machines: Sequence[Machine]) -> None:
    """Delete dead machines before `apply` creates new ones: the quota may not allow both."""
    decommission(deployment, cluster, machines)
    ids = {machine.id for machine in machines}
    remaining = cluster_state_of([m for m in deployment.provider.machines() if m.id not in ids], []).members
    managers, workers = (len(active_members(remaining, role)) for role in Role)
    deployment.provider.remove(machines, replace(deployment.record.desired, managers=managers, workers=workers))


def _make_room_for_managers(deployment: Deployment, cluster: Cluster, before: DeploymentRecord) -> None:
    """Without automatic replacement the machines never give a manager up, as they cannot tell deleted from stopped."""
    if before.desired.managers == 1 or auto_replaces(deployment.record.options):
        return
    admit_if_moved(deployment, before)
    cluster_state = cluster.state()
    remaining = len(active_members(cluster_state.members, Role.MANAGER))
    if remaining < before.desired.managers and is_majority(remaining, of=before.desired.managers):
        cluster_state = wait_for_manager(deployment, cluster)
    demote_deleted_managers(deployment, cluster, cluster_state)


def _apply(
    deployment: Deployment, cluster: Cluster, interim: DesiredCluster, to_remove: Sequence[Machine]
) -> ClusterState:
    provider, desired = deployment.provider, deployment.record.desired
    leaving = {machine.id for machine in to_remove}
    provider.apply(interim)
    if not deployment.spec.is_self_bootstrapping:
        form_cluster(deployment, cluster, [machine for machine in provider.machines() if machine.id not in leaving])
    cluster_state = wait_until_ready(deployment, cluster, desired, leaving=leaving)
    if deployment.spec.is_self_bootstrapping:
        deployment.record_cluster_id(deployment.machine_info(cluster.manager).cluster_id)
    if to_remove:
        decommission(deployment, cluster, to_remove)
        provider.remove(to_remove, desired)
        cluster_state = cluster.state()
    return cluster_state


def _is_unchanged(record: DeploymentRecord, before: DeploymentRecord | None) -> bool:
    if before is None or record.desired != before.desired:
        return False
    # A record from an earlier version lacks the newer options, which equals leaving them unset.
    names = {*record.options.values, *before.options.values}
    return all(record.options.texts(name) == before.options.texts(name) for name in names)


def _including_removed(desired: DesiredCluster, current: ClusterState, to_remove: Sequence[Machine]) -> DesiredCluster:
    """Return an interim desired state that still counts `to_remove`, so that the provider deletes no machine."""
    if not to_remove:
        return desired
    managers, workers = (max(desired.counts[role], len(active_members(current.members, role))) for role in Role)
    return replace(desired, managers=managers, workers=workers)
