"""The context of a running command: the deployment's record, its provider, and the callbacks to the user."""

import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeVar

from pyswarm.deploy.machines import records
from pyswarm.deploy.machines.cloud_options import LOAD_BALANCER_OPTION
from pyswarm.deploy.machines.interface import (
    DeployError,
    LoadBalancerProvider,
    Machine,
    MachineState,
    ProviderContext,
    Report,
    StoppableProvider,
)
from pyswarm.deploy.machines.providers import load_spec, open_provider
from pyswarm.deploy.machines.records import DeploymentRecord
from pyswarm.deploy.machines.shells import CommandResult, Shell, run_script
from pyswarm.deploy.machines.steps.machine_info import MachineInfo, parse_machine_info
from pyswarm.proto.errors import SwarmError

T = TypeVar("T")
R = TypeVar("R")

RETRY_REMEDY = "Fix that and run the same command again: it resumes."
_MAX_PARALLEL = 8
"""Maximum concurrent logins. On a shared jump host, sshd rejects connections beyond ten."""


@dataclass(frozen=True)
class Interaction:
    """A command's user interaction, timeout and clock."""

    report: Report
    confirm: Callable[[str], None]
    """Asks the question, and raises unless the answer is yes."""
    timeout_seconds: float = 900.0
    """How long the command waits without progress before it gives up."""
    now: Callable[[], float] = time.monotonic
    pause: Callable[[float], None] = time.sleep
    read_unlock_key: Callable[[], str] = str
    """Asks for an autolocked cluster's key, only once."""


class Deployment:
    def __init__(self, record: DeploymentRecord, interaction: Interaction, *, directory: Path | None = None) -> None:
        self.record = record
        self.interaction = interaction
        self.report = interaction.report
        self.name = record.desired.name
        self.directory = directory or records.directory_of(self.name)
        self.spec = load_spec(record.provider)
        self.provider = open_provider(
            record.provider, ProviderContext(self.name, record.options, self.directory, interaction.report)
        )

    def save(self, record: DeploymentRecord) -> None:
        records.write(self.directory, record)
        self.record = record

    def record_cluster_id(self, cluster_id: str) -> None:
        if cluster_id != self.record.cluster_id:
            self.save(replace(self.record, cluster_id=cluster_id))

    def record_node_ids(self, infos: Mapping[Machine, MachineInfo]) -> None:
        """Record the nodes of these machines, and forget machines that are gone."""
        node_ids = {**self.record.node_ids, **{machine.id: info.node_id for machine, info in infos.items()}}
        node_ids = {machine.id: id for machine in self.provider.machines() if (id := node_ids.get(machine.id))}
        if node_ids != self.record.node_ids:
            self.save(replace(self.record, node_ids=node_ids))

    def load_balancer_address(self) -> str:
        """Return "" if no load balancer was asked for, or it does not exist yet."""
        if self.record.options.is_set(LOAD_BALANCER_OPTION.name) and isinstance(self.provider, LoadBalancerProvider):
            return self.provider.load_balancer_address()
        return ""

    def stopped_among(self, machines: Sequence[Machine]) -> list[Machine]:
        """Return those that `start` would start. Other providers report unreachable machines as stopped."""
        can_start = isinstance(self.provider, StoppableProvider)
        return [machine for machine in machines if can_start and machine.state is MachineState.STOPPED]

    def require_started(self, machines: Sequence[Machine]) -> None:
        """Raise if one of these machines is stopped."""
        if stopped := self.stopped_among(machines):
            is_whole = all(machine.state is MachineState.STOPPED for machine in self.provider.machines())
            state = "stopped" if is_whole else f"partly stopped: {', '.join(machine.id for machine in stopped)}"
            remedy = f"`pyswarm deploy start --name {self.name}` starts it."
            if billed := ", ".join(machine.id for machine in stopped if machine.is_off_but_billed):
                stop = f"pyswarm deploy stop --name {self.name}"
                remedy += f"\nThese machines are only powered off, and billed in full until `{stop}`: {billed}"
            raise DeployError(f"{self.name} is {state}", remedy=remedy)

    def machine_info(self, machine: Machine) -> MachineInfo:
        return inspect_machine(self.provider.shell(machine), machine.id)


def inspect_machine(shell: Shell, machine: str) -> MachineInfo:
    return parse_machine_info(checked_output(run_script(shell, "inspect"), f"failed to inspect {machine}"))


def checked_output(result: CommandResult, failure: str, *, remedy: str = RETRY_REMEDY) -> str:
    """Return a command's output, or raise with its error message."""
    if result.status:
        raise DeployError(f"{failure}: {result.error_summary.removeprefix('Error: ')}", remedy=remedy)
    return result.output


def run_parallel(items: Sequence[T], function: Callable[[T], R]) -> list[R]:
    """Call `function` on all items in parallel. Raise all failures together, so the user can fix them at once."""

    def result_or_error(item: T) -> R | SwarmError:
        try:
            return function(item)
        except SwarmError as error:
            return error

    pool = ThreadPoolExecutor(_MAX_PARALLEL)
    try:
        outcomes = list(pool.map(result_or_error, items))
    finally:
        # Start no further calls after Ctrl-C.
        pool.shutdown(cancel_futures=True)
    if failures := [outcome for outcome in outcomes if isinstance(outcome, SwarmError)]:
        *first, last = failures
        raise DeployError("\n".join([*map(str, first), last.message]), remedy=last.remedy)
    return [outcome for outcome in outcomes if not isinstance(outcome, SwarmError)]
