"""State changes of a container, and how each one updates its record. No I/O.

The transition table in `lifecycle.py` defines which change is possible in which phase, and what follows from it.
"""

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.agent_runtime.container.record import ContainerOutcome, ContainerRecord, Exited, PreviousRun
from pyswarm.agent_runtime.kernel.process import ProcessId
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


class StateChange(Struct, frozen=True):
    """Base class of state changes. Each field holds the new value of the record's field of the same name."""

    def apply_to(self, record: ContainerRecord) -> ContainerRecord:
        return replace(record, **{name: getattr(self, name) for name in self.__struct_fields__})

    @property
    def attributes(self) -> dict[str, object]:
        """The attributes of the event that is emitted for this change."""
        return {}


class Started(StateChange, frozen=True):
    """The container's program was executed."""

    process: ProcessId
    started_at: float
    etc_directory: str = ""
    health: pb.ContainerHealth | None = None
    apparmor_profile: str = ""


class HasExited(StateChange, frozen=True):
    """The main process has exited; its output and exit status have not been saved yet."""

    exited: Exited
    paused: bool = False
    """Cleared here, because an `Unpaused` change that arrives after the exit is ignored."""


class Ended(StateChange, frozen=True):
    """The container's outcome is final and saved: how it exited, or why it never ran."""

    outcome: ContainerOutcome

    @property
    def attributes(self) -> dict[str, object]:
        error = {"error": self.outcome.error} if self.outcome.error else {}
        return {"exitCode": self.outcome.exit_code, **error}


class ResetForRestart(StateChange, frozen=True):
    """The container is reset for another run on its existing files."""

    config: pb.ContainerConfig
    previous_run: PreviousRun | None

    def apply_to(self, record: ContainerRecord) -> ContainerRecord:
        record = replace(record, process=None, started_at=0.0, exited=None, outcome=None, paused=False)
        return replace(
            record, oom_kills=0, health=None, was_stopped=False, config=self.config, previous_run=self.previous_run
        )


class StartAborted(ResetForRestart, frozen=True):
    """The start of a restartable container failed, and may be retried."""


class Renamed(StateChange, frozen=True):
    config: pb.ContainerConfig


class StopRequested(StateChange, frozen=True):
    """A stop of a restartable container was requested."""

    was_stopped: bool = True


class Paused(StateChange, frozen=True):
    """All of the container's processes are frozen."""

    paused: bool = True
    paused_by_user: bool = False


class Unpaused(StateChange, frozen=True):
    paused: bool = False


class OomKilled(StateChange, frozen=True):
    """The kernel has OOM-killed processes in the container; `oom_kills` is the total."""

    oom_kills: int

    @property
    def attributes(self) -> dict[str, object]:
        return {"oomKills": self.oom_kills}


class LimitsUpdated(StateChange, frozen=True):
    limits: types.Resources
    tuning: types.Tuning | None = None


class HealthChecked(StateChange, frozen=True):
    health: pb.ContainerHealth
