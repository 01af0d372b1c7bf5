"""`upgrade`: install the package on each manager in turn, then on the workers. Containers keep running.

A manager is restarted only while all others are up-to-date voters, and the next one waits until it is back. A broken
package therefore takes down one node, but never the quorum.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from pyswarm.common.upgrade_paths import is_earlier_release, is_too_old, unsupported_upgrade
from pyswarm.deploy.machines import artefacts, records
from pyswarm.deploy.machines.interface import Artefact, DataLossWarning, DeployError, Machine, MachineState
from pyswarm.deploy.machines.shells import run_script
from pyswarm.deploy.machines.steps.bootstrap import JOIN_SECONDS, install
from pyswarm.deploy.machines.steps.cluster import Cluster, no_manager_error
from pyswarm.deploy.machines.steps.cluster_state import ClusterState, Member, parse_json_lines
from pyswarm.deploy.machines.steps.deployment import RETRY_REMEDY, Deployment, checked_output, run_parallel
from pyswarm.deploy.machines.steps.firewall import wider_access_warnings
from pyswarm.deploy.machines.steps.machine_info import MachineInfo, check_package_fits
from pyswarm.deploy.machines.steps.policy import in_upgrade_order, is_manager, is_voting, missing_managers, surplus
from pyswarm.deploy.machines.steps.polling import Pending, wait_until
from pyswarm.proto.errors import Unreachable


def upgrade(
    deployment: Deployment, artefact: Artefact | None, *, workers_at_once: int = 1, is_dry_run: bool = False
) -> ClusterState | None:
    """Upgrade all machines. Without an artefact, as in a lab, only restart the daemons that are installed."""
    before, report = deployment.record, deployment.report
    desired = replace(before.desired, artefact=artefact)
    warnings = deployment.provider.check(desired)
    if loss := next((warning for warning in warnings if isinstance(warning, DataLossWarning)), None):
        raise DeployError(
            f"{desired.name} cannot be upgraded in its current state: on any change, {loss}",
            remedy=f"Make a backup, then recreate it with `pyswarm deploy up {before.provider} --name {desired.name}`.",
        )
    if wider_access := wider_access_warnings(deployment):
        raise DeployError(
            f"the firewall of {desired.name} differs from this machine's record: {wider_access[0]}",
            remedy=f"First run `pyswarm deploy up {before.provider} --name {desired.name}` with the --publish ports "
            "that you want. `pyswarm deploy status` shows the open ones.",
        )
    for warning in warnings:
        report(f"Warning: {warning}")
    cluster = Cluster(deployment)
    cluster_state = cluster.state()
    deployment.require_started([member.machine for member in cluster_state.members])
    # The only manager may be down because of the package that is being replaced.
    if cluster_state.query_error and desired.managers > 1:
        raise no_manager_error(cluster_state)
    if surplus(cluster_state.members, desired):
        raise DeployError(
            "there are more machines than requested, probably because a `scale` was interrupted",
            remedy=f"`pyswarm deploy up {before.provider} --name {desired.name}` drains and removes them.",
        )
    members = [m for m in in_upgrade_order(cluster_state.members) if m.machine.state is not MachineState.LEAVING]
    infos = dict(zip(members, run_parallel(members, lambda m: _checked_info(deployment, m, artefact)), strict=True))
    if artefact:
        _check_rolling_upgrade(infos, artefact)
    outdated = [m for m in members if artefact is None or not infos[m].has(artefact)]
    if is_dry_run:
        for m in outdated:
            report(f"{m.machine.id} ({m.machine.role}, {infos[m].version}) would be upgraded")
        report("Nothing was changed.")
        return None
    if outdated and artefact:
        report("Make a backup first: once all managers use a new storage format, you cannot downgrade.")
        deployment.interaction.confirm(f"Install {artefact.name} on {len(outdated)} of {len(members)} machines?")
    with records.locked(deployment.directory, expected=before):
        if artefact:
            artefact = artefacts.stored_copy(
                artefact, deployment.directory, downloads_locally=not deployment.spec.is_self_bootstrapping
            )
        deployment.save(before.with_desired(replace(desired, artefact=artefact)))
        unlock_key = "" if cluster_state.query_error else cluster.unlock_key()
        for m in filter(is_manager, members):
            if m in outdated:
                _wait_until_safe_to_restart(deployment, cluster, m, is_only=sum(map(is_manager, members)) == 1)
                _install_or_restart(deployment, m.machine, artefact)
            # This includes a machine that was upgraded just before an interruption.
            _wait_until_rejoined(deployment, cluster, [m], unlock_key=unlock_key)
        # Update the provider's package only now: a new machine must not be newer than the managers.
        if deployment.spec.is_self_bootstrapping:
            deployment.provider.apply(deployment.record.desired)
        _upgrade_workers(deployment, cluster, [m for m in members if not is_manager(m)], outdated, workers_at_once)
        if artefact:
            artefacts.prune_packages(artefact, deployment.directory)
    return cluster.state()


def _check_rolling_upgrade(infos: Mapping[Member, MachineInfo], artefact: Artefact) -> None:
    """A single machine has no peer, and a package of an earlier release has its own rules."""
    if len(infos) == 1 or is_earlier_release(artefact.version):
        return

    for member, info in infos.items():
        if is_too_old(info.version):
            refusal = unsupported_upgrade(f"the machine {member.machine.id}", info.version)
            raise DeployError(refusal.message, remedy=refusal.remedy)


def _upgrade_workers(
    deployment: Deployment, cluster: Cluster, workers: Sequence[Member], outdated: Sequence[Member], batch_size: int
) -> None:
    outdated_ids = {m.machine.id for m in outdated}
    # If the package has broken one worker, a retry must not spread it to the next.
    if unready := [m for m in workers if m.machine.id not in outdated_ids and not m.is_ready]:
        _wait_until_rejoined(deployment, cluster, unready)
    workers = [m for m in workers if m.machine.id in outdated_ids]
    for start in range(0, len(workers), batch_size):
        batch = workers[start : start + batch_size]
        run_parallel(batch, lambda m: _install_or_restart(deployment, m.machine, deployment.record.desired.artefact))
        _wait_until_rejoined(deployment, cluster, batch)


def _checked_info(deployment: Deployment, member: Member, artefact: Artefact | None) -> MachineInfo:
    machine = member.machine
    if machine.state is MachineState.RUNNING:
        info = deployment.machine_info(machine)
        if artefact:
            check_package_fits(machine.id, info, artefact)
        if info.cluster_id:
            return info
    raise DeployError(
        f"cannot upgrade: the machine {machine.id} is not a running node",
        remedy="Start it with `pyswarm deploy up`, or remove it with `pyswarm deploy scale --remove`.",
    )


def _wait_until_safe_to_restart(deployment: Deployment, cluster: Cluster, member: Member, *, is_only: bool) -> None:
    if is_only:
        deployment.report(f"{member.machine.id} is the only manager: no change is possible until it is back")
        return

    def get_pending() -> Pending:
        cluster_state = cluster.state()
        raft = None if cluster_state.query_error else cluster.raft(cluster.manager)
        if raft is None:
            return {"the managers": cluster_state.query_error or "they have no quorum"}
        missing = missing_managers(raft, excluding=member.node.id if member.node else "")
        return dict.fromkeys(missing, f"it must be reachable before {member.machine.id} is restarted")

    wait_until(deployment, get_pending)


def _install_or_restart(deployment: Deployment, machine: Machine, artefact: Artefact | None) -> None:
    if artefact:
        install(deployment, machine, artefact)
        return
    deployment.report(f"{machine.id}: restarting its daemons")
    result = run_script(deployment.provider.shell(machine), "restart", timeout_seconds=JOIN_SECONDS)
    checked_output(result, f"failed to stop the daemons on {machine.id}")


def _wait_until_rejoined(
    deployment: Deployment, cluster: Cluster, members: Sequence[Member], *, unlock_key: str = ""
) -> None:
    machines = [member.machine for member in members]
    versions = {machine.id: deployment.machine_info(machine).version for machine in machines}

    def get_pending() -> Pending:
        # Check the machine itself first: the managers consider a node ready for a while after it has stopped.
        if pending := {
            m.id: reason for m in machines if (reason := _local_problem(deployment, cluster, m, unlock_key))
        }:
            return pending
        cluster_state = cluster.state()
        if cluster_state.query_error:
            return {"a manager": cluster_state.query_error}
        return _not_at_version(cluster_state, versions)

    wait_until(deployment, get_pending)
    for machine in machines:
        deployment.report(f"{machine.id}: ready with {versions[machine.id]}")


def _local_problem(deployment: Deployment, cluster: Cluster, machine: Machine, unlock_key: str) -> str:
    shell = deployment.provider.shell(machine)
    try:
        result = shell.run("pyswarm", "info", "--format", "json")
        if result.status:
            return result.error_summary
        (info,) = parse_json_lines(result.output)
        if info["LocalNodeState"] == "locked":
            if not unlock_key:
                raise DeployError(
                    f"the manager {machine.id} is locked", remedy=f"Run `pyswarm unlock` on it. {RETRY_REMEDY}"
                )
            result = shell.run("pyswarm", "unlock", input=unlock_key.encode(), timeout_seconds=JOIN_SECONDS)
            return result.error_summary if result.status else "it was locked"
        if info.get("Error"):
            return str(info["Error"])
        if info["Role"] == "manager":
            raft = cluster.raft(machine)
            return "" if raft and is_voting(raft, info["NodeID"]) else "it is not an up-to-date Raft voter yet"
    except Unreachable as error:
        return error.message
    return ""


def _not_at_version(cluster_state: ClusterState, versions: Mapping[str, str]) -> Pending:
    pending = {}
    for member in cluster_state.members:
        if (version := versions.get(member.machine.id)) is not None:
            if member.not_ready_reason:
                pending[member.machine.id] = member.not_ready_reason
            elif member.node and member.node.version != version:
                pending[member.machine.id] = f"{version} is installed, but its daemons still run {member.node.version}"
    return pending
