"""State changes of a container, and how each one updates its record. Pure.

The transition table in `lifecycle.py` defines which change is possible in which phase, and what follows from it.
"""

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.agent_runtime.container.record import Ending, Exited, Former, Record
from pyswarm.agent_runtime.kernel.process import ProcessId
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


class Fact(Struct, frozen=True):
    """A change's fields are fields of the record, and hold their new values."""

    def noted_in(self, record: Record) -> Record:
        return replace(record, **{name: getattr(self, name) for name in self.__struct_fields__})

    @property
    def attributes(self) -> dict[str, object]:
        """The attributes of the event that is emitted for this change."""
        return {}


class Started(Fact, frozen=True):
    """Its program was executed."""

    process: ProcessId
    started_at: float


class HasExited(Fact, frozen=True):
    """Its main process has exited; its output and exit status are still to be saved."""

    exited: Exited


class Ended(Fact, frozen=True):
    """Its outcome is final and saved: how it exited, or why it never ran."""

    outcome: Ending

    @property
    def attributes(self) -> dict[str, object]:
        because = {"error": self.outcome.error} if self.outcome.error else {}
        return {"exitCode": self.outcome.exit_code, **because}


class Renewed(Fact, frozen=True):
    """It is reset for another run on its existing files."""

    config: pb.ContainerConfig
    former: Former | None

    def noted_in(self, record: Record) -> Record:
        record = replace(record, process=None, started_at=0.0, exited=None, outcome=None, paused=False)
        return replace(record, oom_kills=0, health=None, was_stopped=False, config=self.config, former=self.former)


class CouldNotStart(Renewed, frozen=True):
    """The start of a restartable container failed, and may be retried."""


class Renamed(Fact, frozen=True):
    """It has another name."""

    config: pb.ContainerConfig


class AskedToStop(Fact, frozen=True):
    """A stop of a restartable container was requested."""

    was_stopped: bool = True


class Froze(Fact, frozen=True):
    """All its processes are frozen."""

    paused: bool = True


class Thawed(Fact, frozen=True):
    """Its processes are resumed."""

    paused: bool = False


class RanOutOfMemory(Fact, frozen=True):
    """The kernel has OOM-killed processes in it; `oom_kills` is the total."""

    oom_kills: int

    @property
    def attributes(self) -> dict[str, object]:
        return {"oomKills": self.oom_kills}


class Limited(Fact, frozen=True):
    """Its limits were updated."""

    limits: types.Resources
    tuning: types.Tuning | None = None


class Checked(Fact, frozen=True):
    """A health check result was reported."""

    health: pb.ContainerHealth
