"""`stop` and `start`: power a deployment's machines off and on, with their disks.

A cloud stops machines in any order. The managers' daemons are stopped first, because a leader that sees other nodes go
would move their tasks and promote their volumes' standbys.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from pyswarm.deploy.machines import records
from pyswarm.deploy.machines.interface import DeployError, Machine, MachineState, Role, StoppableProvider
from pyswarm.deploy.machines.shells import run_script
from pyswarm.deploy.machines.steps.bootstrap import JOIN_SECONDS
from pyswarm.deploy.machines.steps.cluster import Cluster
from pyswarm.deploy.machines.steps.cluster_state import ClusterState, parse_json_lines
from pyswarm.deploy.machines.steps.deployment import Deployment, checked_output, run_parallel
from pyswarm.deploy.machines.steps.firewall import admit_if_moved
from pyswarm.deploy.machines.steps.policy import active_members, is_manager
from pyswarm.deploy.machines.steps.polling import Pending, wait_until
from pyswarm.proto.errors import SwarmError, Unreachable
from pyswarm.proto.model.health import HealthReason, HealthState

_FAILING_FILE = "failing-services.json"
"""The services that did not serve at `stop`. `start` does not wait for them."""
_SETTLE_SECONDS = 5.0
"""The managers list tasks from before the stop as running until their nodes have reported."""


def stoppable(deployment: Deployment) -> StoppableProvider:
    if not isinstance(deployment.provider, StoppableProvider):
        raise DeployError(
            f"the provider {deployment.record.provider} cannot stop or start machines",
            remedy="Shut your own machines down yourself, managers first; the cluster returns when they boot. "
            f"To delete the cluster instead: `pyswarm deploy down --name {deployment.name}`.",
        )
    return deployment.provider


def stop(deployment: Deployment) -> None:
    """Stop all machines. A cluster that does not answer is stopped too, since it is billed all the same."""
    provider = stoppable(deployment)
    managers = _prepare_stop(deployment) if deployment.record.cluster_id else []
    if managers:
        deployment.report("Stopping the managers. If this is interrupted, run `pyswarm deploy stop` or `start`.")
    _run_on_all(deployment, managers, "stop")
    try:
        provider.stop()
    except SwarmError:
        running = {machine.id for machine in _running(deployment)}
        if all(machine.id in running for machine in managers):
            _run_on_all(deployment, managers, "resume")
        raise
    if billed := [m for m in expected_machines(deployment) if m.state is not MachineState.STOPPED]:
        name = f"--name {deployment.name}"
        raise DeployError(
            f"these machines of {deployment.name} still run, and are billed: {', '.join(m.id for m in billed)}",
            remedy=f"These spot machines can only be deleted. Run `pyswarm deploy start {name}` and "
            f"`pyswarm deploy scale {name} --workers 0`, which names their volumes and asks; then stop again."
            if all(machine.is_spot for machine in billed)
            else "Run the same command again.",
        )


def _prepare_stop(deployment: Deployment) -> list[Machine]:
    """Ask about what may keep the cluster from returning, note the failing services, and return the managers."""
    cluster = Cluster(deployment)
    cluster_state = cluster.state()
    running = [member for member in cluster_state.members if member.machine.state is MachineState.RUNNING]
    managers = [member.machine for member in running if is_manager(member)]
    risks = []
    if spot := [member.machine.id for member in running if member.machine.is_spot]:
        risks.append(f"the cloud may be unable to stop spot machines, or to start them again: {', '.join(spot)}")
    failing: Pending = {}
    if not cluster_state.query_error:
        try:
            if cluster.unlock_key():
                risks.append(
                    "the cluster is autolocked, and cannot start again without its unlock key. Save it first: "
                    f"`pyswarm deploy exec --name {deployment.name} pyswarm unlock-key`"
                )
            # A rolling update has not failed, although one of its replicas is usually starting.
            failing = pending_services([s for s in _services(cluster) if s.get("Reason") != HealthReason.UPDATING])
        except (DeployError, Unreachable) as error:
            deployment.report(f"Warning: {error.message}")
    for risk in risks:
        deployment.report(f"Warning: {risk}")
    if risks:
        deployment.interaction.confirm("Continue?")
    if not cluster_state.query_error:
        records.write_file(deployment.directory / _FAILING_FILE, sorted(failing))
    return managers


def _run_on_all(deployment: Deployment, machines: Sequence[Machine], script: str) -> None:
    def run_on(machine: Machine) -> None:
        try:
            checked_output(run_script(deployment.provider.shell(machine), script), "the command failed")
        except SwarmError as error:
            deployment.report(f"Warning: failed to {script} the daemons of {machine.id}: {error.message}")

    run_parallel(machines, run_on)


def _running(deployment: Deployment) -> list[Machine]:
    return [machine for machine in deployment.provider.machines() if machine.state is MachineState.RUNNING]


def expected_machines(deployment: Deployment) -> list[Machine]:
    """Return the machines to wait for. A spot machine stays stopped if the cloud has no capacity."""
    machines = [machine for machine in deployment.provider.machines() if machine.state is not MachineState.LEAVING]
    return [machine for machine in machines if not (machine.is_spot and machine.state is MachineState.STOPPED)]


def unlock_managers(deployment: Deployment, started: Sequence[Machine], before: records.DeploymentRecord) -> None:
    """For `up`, before `apply`: new machines cannot join locked managers."""
    if ids := {machine.id for machine in started if machine.role is Role.MANAGER}:
        admit_if_moved(deployment, before)
        wait_for_daemons(deployment, lambda machine: machine.id in ids)


def wait_for_daemons(deployment: Deployment, is_awaited: Callable[[Machine], bool]) -> None:
    """Return once these machines' daemons run and are unlocked. The managers' view may date from before the stop."""
    states: dict[str, str] = {}

    def get_pending() -> Pending:
        machines = filter(is_awaited, expected_machines(deployment))
        to_ask = [machine for machine in machines if states.get(machine.id) != "active"]
        states.update(run_parallel(to_ask, lambda machine: (machine.id, _resume_daemons(deployment, machine))))
        if locked := [machine for machine in to_ask if states[machine.id] == "locked"]:
            key = deployment.interaction.read_unlock_key()
            run_parallel(locked, lambda machine: _unlock(deployment, machine, key))
        return {machine.id: states[machine.id] for machine in to_ask if states[machine.id] != "active"}

    wait_until(deployment, get_pending)


def _resume_daemons(deployment: Deployment, machine: Machine) -> str:
    """Return the node's `LocalNodeState`, or why it is unknown. An interrupted `stop` leaves daemons to start."""
    if machine.state is not MachineState.RUNNING:
        return f"the machine is {machine.state}"
    try:
        shell = deployment.provider.shell(machine)
        checked_output(run_script(shell, "resume"), "failed to start the daemons")
        output = checked_output(shell.run("pyswarm", "info", "--format", "json"), "pyswarm info failed")
    except (DeployError, Unreachable) as error:
        return error.message
    return next(map(_node_state, parse_json_lines(output)), "pyswarm info printed nothing")


def _node_state(info: Mapping[str, Any]) -> str:
    state = str(info["LocalNodeState"])
    # A manager that is starting counts as active until it finds its state locked.
    if state == "active" and info.get("ControlAvailable") and "Nodes" not in info:
        return str(info.get("Error") or "its manager does not answer")
    return state


def _unlock(deployment: Deployment, machine: Machine, key: str) -> None:
    result = deployment.provider.shell(machine).run(
        "pyswarm", "unlock", input=key.encode(), timeout_seconds=JOIN_SECONDS
    )
    # The command may also fail after it has unlocked, while the other managers are still booting.
    if result.status and _resume_daemons(deployment, machine) == "locked":
        remedy = f"The machines are running. `pyswarm deploy start --name {deployment.name}` asks for the key again."
        checked_output(result, f"failed to unlock {machine.id}", remedy=remedy)


def wait_for_managers(deployment: Deployment, cluster: Cluster) -> ClusterState:
    """Return once the nodes of all manager machines are ready."""
    cluster_state = ClusterState(())

    def get_pending() -> Pending:
        nonlocal cluster_state
        cluster_state = cluster.state()
        if cluster_state.query_error:
            return {"a manager": cluster_state.query_error}
        managers = active_members(cluster_state.members, Role.MANAGER)
        return {member.machine.id: member.not_ready_reason for member in managers if not member.is_ready}

    wait_until(deployment, get_pending)
    return cluster_state


def wait_for_services(deployment: Deployment, cluster: Cluster) -> None:
    file = deployment.directory / _FAILING_FILE
    failed_before = frozenset(records.read_file(file, list[str]) or ())

    def get_pending() -> Pending:
        try:
            return pending_services(_services(cluster), ignored=failed_before)
        except (DeployError, Unreachable) as error:
            return {"a manager": error.message}

    deployment.report("The nodes are ready. Waiting for the services; Ctrl-C leaves them starting.")
    deployment.interaction.pause(_SETTLE_SECONDS)
    try:
        wait_until(deployment, get_pending)
    except DeployError as error:
        raise DeployError(
            f"the machines of {deployment.name} run, but not all services are back: {error.message}",
            remedy=f"`pyswarm deploy exec --name {deployment.name} pyswarm service ps SERVICE` shows why.",
        ) from error
    if failed_before:
        deployment.report(f"Warning: did not wait for what failed before the stop: {', '.join(sorted(failed_before))}")
    file.unlink(missing_ok=True)


def _services(cluster: Cluster) -> list[Any]:
    result = cluster.attempt("service", "ls", "--format", "json")
    return parse_json_lines(checked_output(result, "failed to list the services"))


def pending_services(services: Sequence[Mapping[str, Any]], *, ignored: Collection[str] = ()) -> Pending:
    """Return the rows of `service ls` that do not serve, apart from jobs."""
    pending = {}
    for service in services:
        running, _, desired = service["Replicas"].partition(" ")[0].partition("/")
        # Earlier releases report no state.
        state = service.get("State") or (HealthState.SERVING if running == desired else HealthState.STARTING)
        is_back = state in (HealthState.SERVING, HealthState.COMPLETED) or service["Mode"].endswith("job")
        if not is_back and (subject := f"service {service['Name']}") not in ignored:
            pending[subject] = service.get("Message") or f"{running} of {desired} replicas run"
    return pending
