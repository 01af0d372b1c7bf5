"""Query and change a deployment's cluster by running `pyswarm …` through the shell of a responsive manager."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from pyswarm.deploy.machines.interface import DeployError, Machine, MachineState, Role
from pyswarm.deploy.machines.shells import COMMAND_SECONDS, CommandResult
from pyswarm.deploy.machines.steps.cluster_state import (
    ClusterState,
    Node,
    cluster_state_of,
    parse_json_lines,
    parse_node,
)
from pyswarm.deploy.machines.steps.deployment import Deployment, checked_output, run_parallel
from pyswarm.proto.errors import SwarmError, Unreachable

_INSPECT_BATCH_SIZE = 1000
"""A remote command is passed as a single argument, which is limited to 128 KiB."""


class Cluster:
    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._last_manager: Machine | None = None
        self._reported_node_ids: dict[str, str] = {}

    @property
    def manager(self) -> Machine:
        """The manager that answered the last `state` call."""
        assert self._last_manager is not None, "no manager has answered"
        return self._last_manager

    def state(self, *, excluding: Collection[str] = ()) -> ClusterState:
        machines = self._deployment.provider.machines()
        managers = [
            m for m in machines if m.role is Role.MANAGER and m.state is MachineState.RUNNING and m.id not in excluding
        ]
        query_error = ""
        for machine in sorted(managers, key=lambda manager: manager != self._last_manager):
            try:
                nodes = self._nodes(machine)
            except (DeployError, Unreachable) as error:
                query_error = query_error or str(error).strip()
            else:
                self._last_manager = machine
                return self._match(machines, [parse_node(node) for node in nodes])
        self._last_manager = None
        return cluster_state_of(machines, [], query_error=query_error or "no manager machine is running")

    def _match(self, machines: Sequence[Machine], nodes: Sequence[Node]) -> ClusterState:
        """If a ready node is left over, ask the machines without one, once each: one may have moved or joined again."""
        cluster_state = cluster_state_of(machines, nodes, node_ids=self._node_ids())
        if not any(node.state == "ready" for node in cluster_state.unmatched_nodes):
            return cluster_state
        unready = (m.machine for m in cluster_state.members if m.node is None or m.node.state != "ready")
        to_ask = [m for m in unready if m.state is MachineState.RUNNING and m.id not in self._reported_node_ids]
        self._reported_node_ids.update(run_parallel(to_ask, lambda machine: (machine.id, self._ask_node_id(machine))))
        return cluster_state_of(machines, nodes, node_ids=self._node_ids())

    def _node_ids(self) -> dict[str, str]:
        return {**self._deployment.record.node_ids, **{name: id for name, id in self._reported_node_ids.items() if id}}

    def _ask_node_id(self, machine: Machine) -> str:
        try:
            return self._deployment.machine_info(machine).node_id
        except (DeployError, Unreachable):
            return ""  # the machine is shown as not ready

    def _nodes(self, machine: Machine) -> list[Any]:
        output = checked_output(self._run_on(machine, "node", "ls", "--format", "json"), machine.id, remedy="")
        ids = [node["ID"] for node in parse_json_lines(output)]
        nodes: list[Any] = []
        for start in range(0, len(ids), _INSPECT_BATCH_SIZE):
            result = self._run_on(
                machine, "node", "inspect", "--format", "{{json .}}", *ids[start : start + _INSPECT_BATCH_SIZE]
            )
            nodes += parse_json_lines(checked_output(result, machine.id, remedy=""))
        return nodes

    def raft(self, machine: Machine) -> Mapping[str, Any] | None:
        """Return `raft status` as this manager sees it; None while it knows of no quorum."""
        result = self._run_on(machine, "raft", "status", "--format", "json")
        return next(iter(parse_json_lines(result.output)), None) if result.status == 0 else None

    def unlock_key(self) -> str:
        """Return the unlock key, or "" if the cluster is not autolocked. It is only kept in memory."""
        result = self.attempt("unlock-key", "--quiet")
        if "not autolocked" in result.errors:
            return ""
        return last_line(checked_output(result, "failed to check whether the managers need an unlock key"))

    def run(self, *arguments: str, timeout_seconds: float = COMMAND_SECONDS) -> str:
        """Run a command on the manager that last answered, and return its last line of output."""
        result = self.attempt(*arguments, timeout_seconds=timeout_seconds)
        return last_line(checked_output(result, f"{self.manager.id}: {' '.join(('pyswarm', *arguments))} failed"))

    def attempt(self, *arguments: str, timeout_seconds: float = COMMAND_SECONDS) -> CommandResult:
        return self._run_on(self.manager, *arguments, timeout_seconds=timeout_seconds)

    def _run_on(self, machine: Machine, *arguments: str, timeout_seconds: float = COMMAND_SECONDS) -> CommandResult:
        return self._deployment.provider.shell(machine).run("pyswarm", *arguments, timeout_seconds=timeout_seconds)


def first_manager(deployment: Deployment, machines: Sequence[Machine]) -> Machine:
    """Return a manager that knows a leader, or else any reachable manager."""
    reachable: list[Machine] = []
    failure: SwarmError = DeployError("no manager machine is running", remedy="`pyswarm deploy status` shows them.")
    for machine in machines:
        if machine.role is Role.MANAGER and machine.state is MachineState.RUNNING:
            try:
                result = deployment.provider.shell(machine).run("pyswarm", "info", "--format", "json")
            except Unreachable as error:
                failure = error
                continue
            if any(info.get("LeaderNodeID") for info in parse_json_lines(result.output)):
                return machine
            reachable.append(machine)
    if not reachable:
        deployment.require_started(machines)
        raise failure
    return reachable[0]


def last_line(output: str) -> str:
    return output.strip().rpartition("\n")[2]


def no_manager_error(cluster_state: ClusterState) -> DeployError:
    return DeployError(
        f"no manager answers: {cluster_state.query_error}",
        remedy="`pyswarm deploy logs` shows their logs; docs/guides/managers.md explains how to recover.",
    )


def machine_named(machines: Sequence[Machine], name: str) -> Machine:
    """Return the machine with this id, or the only one with this address."""
    matches = [machine for machine in machines if machine.id == name]
    matches = matches or [machine for machine in machines if name and name in (machine.address, machine.public_address)]
    if len(matches) > 1:
        ids = ", ".join(machine.id for machine in matches)
        raise DeployError(f"{name} is ambiguous: it matches the machines {ids}", remedy="Use one of these names.")
    if matches:
        return matches[0]
    raise DeployError(f"the deployment has no machine {name!r}", remedy="`pyswarm deploy status` lists its machines.")
