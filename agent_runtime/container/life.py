"""The container lifecycle state machine, as two tables. Pure.

    CREATED -> RUNNING <-> PAUSED -> ENDING -> STOPPED      CREATED -> STOPPED when it could not be started

A restartable container goes from STOPPED to CREATED when it is started again, and stays CREATED if a start fails.

`apply_change` takes something that happened (a `StateChange`) and returns the new record, the event to emit and the
action to take. `action_for` takes a client's `Request` and returns the action to take, or rejects it. `inventory.py`
stores the records; `containers.py`, `stopping.py` and `exits.py` carry out the actions.
"""

from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple

from pyswarm.agent_runtime.container.facts import (
    AskedToStop,
    Checked,
    CouldNotStart,
    Ended,
    Fact,
    Froze,
    HasExited,
    Limited,
    RanOutOfMemory,
    Renamed,
    Renewed,
    Started,
    Thawed,
)
from pyswarm.agent_runtime.container.record import Phase, Record
from pyswarm.proto.errors import FailedPrecondition


class Do(Enum):
    NOTHING = "nothing follows, or all is as it was asked to be"
    ACT = "do what was asked for"
    LAUNCH = "have it run its program"
    WATCH = "watch for its exit and for OOM kills"
    END = "send its stop signal, and kill it after its grace period"
    KILL = "kill it, then do what was asked for"
    SETTLE = "save its last output and how it ended, and clear up"
    CLOSE = "close what is open for it, and wake those who wait for its end"
    RELEASE = "let the spawner forget it"


class Move(NamedTuple):
    """The phase that a state change leads to, the event to emit and the action to take."""

    to: Phase
    told: str = ""
    do: Do = Do.NOTHING


class TooLate(NamedTuple):
    """The container has already exited, so the state change is ignored."""

    do: Do = Do.NOTHING


LIFE: Mapping[tuple[Phase, type[Fact]], Move | TooLate] = {
    (Phase.CREATED, Started): Move(Phase.RUNNING, "start", Do.WATCH),
    (Phase.CREATED, HasExited): Move(Phase.GONE_EARLY),
    (Phase.CREATED, Ended): Move(Phase.STOPPED, "die", Do.CLOSE),
    (Phase.CREATED, Limited): Move(Phase.CREATED),
    (Phase.GONE_EARLY, Started): Move(Phase.ENDING, "start", Do.SETTLE),
    (Phase.GONE_EARLY, Ended): Move(Phase.STOPPED, "die", Do.CLOSE),
    (Phase.RUNNING, HasExited): Move(Phase.ENDING, do=Do.SETTLE),
    (Phase.RUNNING, Ended): Move(Phase.STOPPED, "die", Do.CLOSE),
    (Phase.RUNNING, Froze): Move(Phase.PAUSED),
    (Phase.RUNNING, Thawed): Move(Phase.RUNNING),
    (Phase.RUNNING, RanOutOfMemory): Move(Phase.RUNNING, "oom"),
    (Phase.RUNNING, Limited): Move(Phase.RUNNING),
    (Phase.RUNNING, Checked): Move(Phase.RUNNING),
    (Phase.PAUSED, HasExited): Move(Phase.ENDING, do=Do.SETTLE),
    (Phase.PAUSED, Thawed): Move(Phase.RUNNING),
    (Phase.PAUSED, RanOutOfMemory): Move(Phase.PAUSED, "oom"),
    (Phase.PAUSED, Limited): Move(Phase.PAUSED),
    (Phase.PAUSED, Checked): Move(Phase.PAUSED),
    (Phase.ENDING, Ended): Move(Phase.STOPPED, "die", Do.CLOSE),
    (Phase.ENDING, RanOutOfMemory): Move(Phase.ENDING, "oom"),
    (Phase.ENDING, HasExited): TooLate(),
    (Phase.ENDING, Froze): TooLate(),
    (Phase.ENDING, Thawed): TooLate(),
    (Phase.ENDING, Limited): TooLate(),
    (Phase.ENDING, Checked): TooLate(),
    (Phase.STOPPED, Renewed): Move(Phase.CREATED),
    # Its start took too long, and was given up.
    (Phase.STOPPED, HasExited): TooLate(Do.RELEASE),
    (Phase.STOPPED, Froze): TooLate(),
    (Phase.STOPPED, Thawed): TooLate(),
    (Phase.STOPPED, Limited): TooLate(),
}
"""The transition for each phase and state change. A missing pair cannot happen."""

_ALIVE = (Phase.RUNNING, Phase.PAUSED, Phase.ENDING)

LIVES: Mapping[tuple[Phase, type[Fact]], Move | TooLate] = {
    **LIFE,
    (Phase.CREATED, Renewed): Move(Phase.CREATED),
    (Phase.CREATED, CouldNotStart): Move(Phase.CREATED),
    (Phase.GONE_EARLY, CouldNotStart): Move(Phase.CREATED),
    (Phase.ENDING, Limited): Move(Phase.ENDING),
    (Phase.STOPPED, Limited): Move(Phase.STOPPED),
    **{(phase, AskedToStop): Move(phase) for phase in _ALIVE},
    **{(phase, Renamed): Move(phase) for phase in Phase},
}
"""The same for a restartable container."""


def learn(record: Record, fact: Fact) -> tuple[Record, Move | TooLate]:
    """Return the record after a state change, and the transition. The record is unchanged if the change
    came too late.
    """
    move = (LIVES if record.config.restartable else LIFE).get((record.phase, type(fact)))
    assert move is not None, f"container {record.id}: {type(fact).__name__} while it is {record.phase.name}"
    if isinstance(move, TooLate):
        return record, move
    fresh = fact.noted_in(record)
    assert fresh.phase is move.to, f"container {record.id}: {type(fact).__name__} made it {fresh.phase.name}"
    return fresh, move


class Wish(Enum):
    START = "run its program"
    STOP = "have it end"
    SIGNAL = "send it a signal"
    PAUSE = "have it stand still"
    UNPAUSE = "have it go on"
    LIMIT = "give it other limits"
    CHECK = "see how it does"
    JOIN = "have another process in it"
    ATTACH = "attach to its streams"
    RESIZE = "give its terminal another size"
    REMOVE = "have it gone"
    REMOVE_BY_FORCE = "have it gone even if it runs"


class Refusal(NamedTuple):
    """The error message, with `{}` for the container's ID, and its remedy."""

    because: str
    remedy: str


_IDLE = Refusal("container {} is not running", "Start it first.")
_BUSY = Refusal("container {} is running", "Stop it first, or remove it with force.")
_PAUSED = Refusal("container {} is paused", "Unpause it first.")
_PAUSED_ALREADY = Refusal("container {} is paused already", "Unpause it.")
_NOT_PAUSED = Refusal("container {} is not paused", "Pause it first.")
_NO_LIMITS = Refusal("container {} has ended", "Its limits mean nothing now.")
_RAN_ALREADY = Refusal("container {} has run already", "Create a new one: containers run once.")
_MUTE = Refusal("you cannot attach to a stopped container", "Start it first.")
_MUTE_FOR_NOW = Refusal("you cannot attach to a paused container", "Unpause it first.")

_COLUMNS = {Phase.CREATED: 0, Phase.GONE_EARLY: 0, Phase.RUNNING: 1, Phase.PAUSED: 2, Phase.ENDING: 3, Phase.STOPPED: 4}

WISHES: Mapping[Wish, tuple[Do | Refusal, ...]] = {
    # ............ CREATED, RUNNING, PAUSED, ENDING, STOPPED
    Wish.START: (Do.LAUNCH, Do.NOTHING, Do.NOTHING, Do.NOTHING, _RAN_ALREADY),
    Wish.STOP: (Do.NOTHING, Do.END, Do.END, Do.END, Do.NOTHING),
    Wish.SIGNAL: (_IDLE, Do.ACT, Do.ACT, Do.ACT, _IDLE),
    Wish.PAUSE: (_IDLE, Do.ACT, _PAUSED_ALREADY, _IDLE, _IDLE),
    Wish.UNPAUSE: (_NOT_PAUSED, _NOT_PAUSED, Do.ACT, _NOT_PAUSED, _NOT_PAUSED),
    Wish.LIMIT: (Do.ACT, Do.ACT, Do.ACT, _NO_LIMITS, _NO_LIMITS),
    Wish.CHECK: (_IDLE, Do.ACT, Do.ACT, Do.ACT, _IDLE),
    Wish.JOIN: (_IDLE, Do.ACT, _PAUSED, _IDLE, _IDLE),
    Wish.ATTACH: (_MUTE, Do.ACT, _MUTE_FOR_NOW, Do.ACT, _MUTE),
    Wish.RESIZE: (_IDLE, Do.ACT, Do.ACT, Do.ACT, _IDLE),
    Wish.REMOVE: (Do.ACT, _BUSY, _BUSY, _BUSY, Do.ACT),
    Wish.REMOVE_BY_FORCE: (Do.ACT, Do.KILL, Do.KILL, Do.KILL, Do.ACT),
}
"""The action or refusal for each request in each phase."""

_WISHES_OF_LIVES: Mapping[Wish, tuple[Do | Refusal, ...]] = {
    **WISHES,
    Wish.START: (Do.LAUNCH, Do.NOTHING, Do.NOTHING, Do.NOTHING, Do.LAUNCH),
    Wish.LIMIT: (Do.ACT, Do.ACT, Do.ACT, _NO_LIMITS, Do.ACT),
    Wish.ATTACH: (Do.ACT, Do.ACT, _MUTE_FOR_NOW, Do.ACT, Do.ACT),
}
"""The same for a restartable container."""


def grant(record: Record, wish: Wish) -> Do:
    """Return the action for a request. Raises FailedPrecondition if the container's phase does not allow it."""
    answer = (_WISHES_OF_LIVES if record.config.restartable else WISHES)[wish][_COLUMNS[record.phase]]
    if isinstance(answer, Refusal):
        raise FailedPrecondition(answer.because.format(record.id), remedy=answer.remedy)
    return answer
