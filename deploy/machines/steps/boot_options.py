"""Apply --registry, --stop-after and --auto-replace to running cloud machines: a template only affects new ones."""

from pyswarm.deploy.boot.settings import REMOVE_DOWN_NODES_AFTER
from pyswarm.deploy.machines.cloud_options import auto_replaces, registries_of, stop_after_seconds
from pyswarm.deploy.machines.interface import Machine
from pyswarm.deploy.machines.shells import run_script
from pyswarm.deploy.machines.steps.cluster_state import ClusterState
from pyswarm.deploy.machines.steps.deployment import Deployment, checked_output, run_parallel
from pyswarm.deploy.machines.steps.polling import Pending, wait_until
from pyswarm.proto.errors import Unreachable


def set_registries(deployment: Deployment, cluster_state: ClusterState) -> None:
    hosts = registries_of(deployment.record.options)

    def set_on(machine: Machine) -> None:
        result = run_script(deployment.provider.shell(machine), "registries", *hosts)
        checked_output(result, f"failed to set the registries of {machine.id}")

    run_parallel([member.machine for member in cluster_state.members if member.is_ready], set_on)


def set_power_options(deployment: Deployment, cluster_state: ClusterState, *, manager: Machine) -> None:
    """Set --stop-after and --auto-replace. Waits for logins: after a start, nodes are listed as ready too early."""
    seconds, is_automatic = stop_after_seconds(deployment.record.options), auto_replaces(deployment.record.options)
    removal_limit = REMOVE_DOWN_NODES_AFTER if is_automatic else "0"
    done_ids: set[str] = set()

    def set_on(machine: Machine) -> Pending:
        arguments = (str(seconds), str(is_automatic).lower(), *([removal_limit] if machine.id == manager.id else []))
        try:
            result = run_script(deployment.provider.shell(machine), "options", *arguments)
        except Unreachable as error:
            return {machine.id: error.message}
        checked_output(result, f"failed to set --stop-after and --auto-replace on {machine.id}")
        done_ids.add(machine.id)
        return {}

    def get_pending() -> Pending:
        machines = [m.machine for m in cluster_state.members if m.is_ready and m.machine.id not in done_ids]
        return {name: reason for pending in run_parallel(machines, set_on) for name, reason in pending.items()}

    wait_until(deployment, get_pending)
