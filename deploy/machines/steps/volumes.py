"""Find the volumes on machines, through a manager: a ready node reports its own, and others have only records.

Also find the machines that cannot have cluster volumes.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

from pyswarm.common.values.system_packages import install_advice
from pyswarm.deploy.machines.interface import DeployError, Machine, MachineState
from pyswarm.deploy.machines.steps.cluster import Cluster
from pyswarm.deploy.machines.steps.cluster_state import Member, parse_json_lines
from pyswarm.deploy.machines.steps.deployment import Deployment, run_parallel
from pyswarm.deploy.machines.steps.policy import MachineVolumes
from pyswarm.proto.errors import Unreachable

_BATCH_SIZE = 1000
"""A remote command is passed as a single argument, which is limited to 128 KiB."""
_LIST_SECONDS = 600.0
"""The nodes measure their volumes."""


def read_volumes(deployment: Deployment, cluster: Cluster, members: Sequence[Member]) -> dict[str, MachineVolumes]:
    """Return the volumes by machine id. `members` are from the last `cluster.state()`."""
    volumes = {member.machine.id: MachineVolumes() for member in members}
    # The exit status covers all nodes of a call, so those that will not answer get their own.
    for is_ready in (True, False):
        nodes = [(m.node.id, m.machine.id) for m in members if m.node and m.is_ready == is_ready]
        for start in range(0, len(nodes), _BATCH_SIZE):
            batch = dict(nodes[start : start + _BATCH_SIZE])
            volumes |= {batch[node_id]: on_node for node_id, on_node in _of_nodes(cluster, list(batch)).items()}
    unknown = [member.machine for member in members if not volumes[member.machine.id].is_complete]
    for machine, names in run_parallel(unknown, lambda machine: (machine, _ask_machine(deployment, machine))):
        recorded = volumes[machine.id]
        volumes[machine.id] = replace(recorded, local=tuple(sorted({*recorded.local, *names})))
    return volumes


def _ask_machine(deployment: Deployment, machine: Machine) -> list[str]:
    """Return what a machine lists by itself. It may be cut off from the managers."""
    if machine.state is not MachineState.RUNNING:
        return []
    try:
        result = deployment.provider.shell(machine).run("pyswarm", "volume", "ls", "--format", "json")
    except Unreachable:
        return []  # its volumes are reported as unknown
    return [row["Name"] for row in parse_json_lines(result.output) if row["Driver"] == "local"]


def _of_nodes(cluster: Cluster, node_ids: Sequence[str]) -> dict[str, MachineVolumes]:
    filters = (f"--filter=node={node_id}" for node_id in node_ids)
    result = cluster.attempt("volume", "ls", "--nodes", "--format", "json", *filters, timeout_seconds=_LIST_SECONDS)
    local: dict[str, list[str]] = defaultdict(list)
    movable: dict[str, list[str]] = defaultdict(list)
    for row in parse_json_lines(result.output):
        (movable if "Standby" in row else local)[row["NodeID"]].append(row["Name"])
    return {
        id: MachineVolumes(local=tuple(local[id]), cluster=tuple(movable[id]), is_complete=result.status == 0)
        for id in node_ids
    }


def btrfs_warnings(deployment: Deployment, members: Sequence[Member]) -> list[str]:
    """Warn of machines without btrfs-progs. The installation continues without it, and says so only in its log."""
    unchecked: dict[str, str] = {}

    def lacks_btrfs_progs(machine: Machine) -> bool:
        try:
            return deployment.machine_info(machine).lacks_btrfs_progs
        except (DeployError, Unreachable) as error:
            # Its node is ready, so a failed login must not fail the command.
            unchecked[machine.id] = error.message
            return False

    machines = [member.machine for member in members if member.is_ready]
    answers = run_parallel(machines, lacks_btrfs_progs)
    machine_ids = [machine.id for machine, is_lacking in zip(machines, answers, strict=True) if is_lacking]

    warnings = [
        f"cannot tell whether {machine_id} has btrfs-progs, which cluster volumes need: {reason}"
        for machine_id, reason in sorted(unchecked.items())
    ]
    if machine_ids:
        warnings.append(
            f"btrfs-progs is missing on {', '.join(machine_ids)}, so cluster volumes cannot be placed there. "
            f"To use them, run {install_advice('btrfs-progs')} on each, then `systemctl restart pyswarmd`. "
            "If the package is not found, correct the machine's package sources, or use an image that has it."
        )
    return warnings
