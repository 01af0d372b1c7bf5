"""Crash recovery: determine what happened to each container while no daemon was running.

    outcome.json, or never cloned            nothing happened: SETTLED
    exit.json                                it exited, and the record has its status: ENDED
    its process is alive                     it is running: RUNNING
    the spawner still owns it                its exit is about to be reported: RUNNING
    process gone, no record                  its exit status is lost, or the host went down: LOST

Call this after the spawner's `hello` message: by then it has written every past exit to disk, and it will report all
later ones.
"""

from collections.abc import Set
from dataclasses import dataclass
from enum import Enum, auto

from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.container.state_directory import StoredContainer
from pyswarm.agent_runtime.kernel.process import open_pidfd
from pyswarm.common.procfs import read_stat


class RecoveredState(Enum):
    SETTLED = auto()
    ENDED = auto()
    RUNNING = auto()
    LOST = auto()


@dataclass(frozen=True)
class RecoveredContainer:
    """A container and its recovered state. `pidfd` is open if it is RUNNING, unless it has only just exited."""

    record: ContainerRecord
    state: RecoveredState
    pidfd: int | None = None
    reason: str = ""


def classify(
    stored: StoredContainer, *, alive: bool, owned: bool, machine: str, init_start_ticks: int = 0
) -> tuple[RecoveredState, str]:
    """Return the container's recovered state and, for LOST, the error message. Pure."""
    if stored.record.outcome is not None or stored.process is None:
        return RecoveredState.SETTLED, ""
    if stored.exit is not None:
        return RecoveredState.ENDED, ""
    is_same_machine = stored.process.machine == machine
    if is_same_machine and (alive or owned):
        return RecoveredState.RUNNING, ""
    # A node that runs in a container may get the same PID namespace number after a restart. In that case its init
    # started later than the recorded process.
    if not is_same_machine or stored.process.process.start_ticks < init_start_ticks:
        return RecoveredState.LOST, "the machine went down while it was running"
    return RecoveredState.LOST, "its exit status was lost: it exited while the runtime and container monitor were down"


def discover(stored: list[StoredContainer], *, owned: Set[str], machine: str) -> list[RecoveredContainer]:
    """Classify every container, opening a pidfd for each one that is running."""
    discoveries, init = [], read_stat(1)
    for container in stored:
        undecided = container.record.outcome is None and container.process is not None and container.exit is None
        same_machine = container.process is not None and container.process.machine == machine
        pidfd = open_pidfd(container.process.process) if undecided and same_machine and container.process else None
        state, reason = classify(
            container,
            alive=pidfd is not None,
            owned=container.record.id in owned,
            machine=machine,
            init_start_ticks=init.start_ticks if init else 0,
        )
        discoveries.append(RecoveredContainer(container.record, state, pidfd, reason))
    return discoveries
