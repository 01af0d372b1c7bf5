"""Crash recovery: determine what happened to each container while no daemon was running.

    outcome.json, or never cloned            nothing happened: SETTLED
    exit.json                                it exited, and the record has its status: ENDED
    its process is alive                     it is running: RUNNING
    the spawner still owns it                its exit is about to be reported: RUNNING
    process gone, no record                  its exit status is lost, or the host went down: LOST

Call after the spawner's hello: by then every exit that it has reaped is on disk, and it will report the others.
"""

from collections.abc import Set
from dataclasses import dataclass
from enum import Enum, auto

from pyswarm.agent_runtime.container.record import Record
from pyswarm.agent_runtime.container.state_directory import Found
from pyswarm.agent_runtime.kernel.process import open_pidfd


class Fate(Enum):
    SETTLED = auto()
    ENDED = auto()
    RUNNING = auto()
    LOST = auto()


@dataclass(frozen=True)
class Discovery:
    """A container and its recovered state. `pidfd` is open if it is RUNNING, unless it has only just exited."""

    record: Record
    fate: Fate
    pidfd: int | None = None
    reason: str = ""


def judge(found: Found, *, alive: bool, owned: bool, machine: str) -> tuple[Fate, str]:
    """Return the container's recovered state and, for LOST, the error message. Pure."""
    if found.record.outcome is not None or found.process is None:
        return Fate.SETTLED, ""
    if found.exit is not None:
        return Fate.ENDED, ""
    if found.process.machine != machine:
        return Fate.LOST, "the machine went down while it was running"
    if alive or owned:
        return Fate.RUNNING, ""
    return Fate.LOST, "it ended while neither daemon nor spawner was there: its exit status was lost"


def discover(found: list[Found], *, owned: Set[str], machine: str) -> list[Discovery]:
    """Classify every container, opening a pidfd for each one that is running."""
    discoveries = []
    for container in found:
        undecided = container.record.outcome is None and container.process is not None and container.exit is None
        same_machine = container.process is not None and container.process.machine == machine
        pidfd = open_pidfd(container.process.process) if undecided and same_machine and container.process else None
        fate, reason = judge(container, alive=pidfd is not None, owned=container.record.id in owned, machine=machine)
        discoveries.append(Discovery(container.record, fate, pidfd, reason))
    return discoveries
