"""The container lifecycle state machine, as two tables. No I/O.

    CREATED -> RUNNING <-> PAUSED -> ENDING -> STOPPED      CREATED -> STOPPED when it could not be started

A restartable container goes from STOPPED to CREATED when it is started again, and stays CREATED if a start fails.

`apply_change` takes something that happened (a `StateChange`) and returns the new record, the event to emit and the
action to take. `action_for` takes a client's `Request` and returns the action to take, or rejects it. `inventory.py`
stores the records; `containers.py`, `stopping.py` and `exits.py` carry out the actions.
"""

from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple

from pyswarm.agent_runtime.container.changes import (
    Ended,
    HasExited,
    HealthChecked,
    LimitsUpdated,
    OomKilled,
    Paused,
    Renamed,
    ResetForRestart,
    StartAborted,
    Started,
    StateChange,
    StopRequested,
    Unpaused,
)
from pyswarm.agent_runtime.container.record import ContainerRecord, Phase
from pyswarm.proto.errors import FailedPrecondition


class Action(Enum):
    NOTHING = "no action is needed"
    ACT = "carry out the request"
    LAUNCH = "execute its program"
    WATCH = "watch for its exit and for OOM kills"
    END = "send its stop signal, and kill it after its grace period"
    KILL = "kill it, then carry out the request"
    SETTLE = "save its last output and exit status, and clean up"
    CLOSE = "close its descriptors and wake its waiters"
    RELEASE = "let the spawner forget it"


class Transition(NamedTuple):
    """The phase that a state change leads to, the event to emit and the action to take."""

    to: Phase
    event: str = ""
    action: Action = Action.NOTHING


class Ignored(NamedTuple):
    """The container has already exited, so the state change is ignored."""

    action: Action = Action.NOTHING


TRANSITIONS: Mapping[tuple[Phase, type[StateChange]], Transition | Ignored] = {
    (Phase.CREATED, Started): Transition(Phase.RUNNING, "start", Action.WATCH),
    (Phase.CREATED, HasExited): Transition(Phase.EXITED_EARLY),
    (Phase.CREATED, Ended): Transition(Phase.STOPPED, "die", Action.CLOSE),
    (Phase.CREATED, LimitsUpdated): Transition(Phase.CREATED),
    (Phase.EXITED_EARLY, Started): Transition(Phase.ENDING, "start", Action.SETTLE),
    (Phase.EXITED_EARLY, Ended): Transition(Phase.STOPPED, "die", Action.CLOSE),
    (Phase.RUNNING, HasExited): Transition(Phase.ENDING, action=Action.SETTLE),
    (Phase.RUNNING, Ended): Transition(Phase.STOPPED, "die", Action.CLOSE),
    (Phase.RUNNING, Paused): Transition(Phase.PAUSED),
    (Phase.RUNNING, Unpaused): Transition(Phase.RUNNING),
    (Phase.RUNNING, OomKilled): Transition(Phase.RUNNING, "oom"),
    (Phase.RUNNING, LimitsUpdated): Transition(Phase.RUNNING),
    (Phase.RUNNING, HealthChecked): Transition(Phase.RUNNING),
    (Phase.PAUSED, HasExited): Transition(Phase.ENDING, action=Action.SETTLE),
    (Phase.PAUSED, Unpaused): Transition(Phase.RUNNING),
    (Phase.PAUSED, OomKilled): Transition(Phase.PAUSED, "oom"),
    (Phase.PAUSED, LimitsUpdated): Transition(Phase.PAUSED),
    (Phase.PAUSED, HealthChecked): Transition(Phase.PAUSED),
    (Phase.ENDING, Ended): Transition(Phase.STOPPED, "die", Action.CLOSE),
    (Phase.ENDING, OomKilled): Transition(Phase.ENDING, "oom"),
    (Phase.ENDING, HasExited): Ignored(),
    (Phase.ENDING, Paused): Ignored(),
    (Phase.ENDING, Unpaused): Ignored(),
    (Phase.ENDING, LimitsUpdated): Ignored(),
    (Phase.ENDING, HealthChecked): Ignored(),
    (Phase.STOPPED, ResetForRestart): Transition(Phase.CREATED),
    # The container's start timed out and was abandoned.
    (Phase.STOPPED, HasExited): Ignored(Action.RELEASE),
    (Phase.STOPPED, Paused): Ignored(),
    (Phase.STOPPED, Unpaused): Ignored(),
    (Phase.STOPPED, LimitsUpdated): Ignored(),
}
"""The transition for each phase and state change. A missing pair cannot happen."""

_ALIVE = (Phase.RUNNING, Phase.PAUSED, Phase.ENDING)

RESTARTABLE_TRANSITIONS: Mapping[tuple[Phase, type[StateChange]], Transition | Ignored] = {
    **TRANSITIONS,
    (Phase.CREATED, ResetForRestart): Transition(Phase.CREATED),
    (Phase.CREATED, StartAborted): Transition(Phase.CREATED),
    (Phase.EXITED_EARLY, StartAborted): Transition(Phase.CREATED),
    (Phase.ENDING, LimitsUpdated): Transition(Phase.ENDING),
    (Phase.STOPPED, LimitsUpdated): Transition(Phase.STOPPED),
    **{(phase, StopRequested): Transition(phase) for phase in _ALIVE},
    **{(phase, Renamed): Transition(phase) for phase in Phase},
}
"""The same for a restartable container."""


def apply_change(record: ContainerRecord, change: StateChange) -> tuple[ContainerRecord, Transition | Ignored]:
    """Return the record after a state change, and the transition. A change that is too late is ignored."""
    table = RESTARTABLE_TRANSITIONS if record.config.restartable else TRANSITIONS
    transition = table.get((record.phase, type(change)))
    assert transition is not None, f"container {record.id}: {type(change).__name__} while it is {record.phase.name}"
    if isinstance(transition, Ignored):
        return record, transition
    updated = change.apply_to(record)
    assert updated.phase is transition.to, (
        f"container {record.id}: {type(change).__name__} made it {updated.phase.name}"
    )
    return updated, transition


class Request(Enum):
    START = "run its program"
    STOP = "stop it"
    SIGNAL = "send it a signal"
    PAUSE = "freeze it"
    UNPAUSE = "thaw it"
    LIMIT = "update its limits"
    CHECK = "check its health"
    JOIN = "execute a process in it"
    ATTACH = "attach to its streams"
    RESIZE = "resize its terminal"
    REMOVE = "remove it"
    REMOVE_BY_FORCE = "remove it even if it is running"


class Refusal(NamedTuple):
    """The error message, with `{}` for the container's ID, and its remedy."""

    message: str
    remedy: str


_NOT_RUNNING = Refusal("container {} is not running", "Start it first.")
_STILL_RUNNING = Refusal("container {} is running", "Stop it first, or remove it with force.")
_PAUSED = Refusal("container {} is paused", "Unpause it first.")
_ALREADY_PAUSED = Refusal("container {} is paused already", "Unpause it.")
_NOT_PAUSED = Refusal("container {} is not paused", "Pause it first.")
_HAS_ENDED = Refusal("container {} has ended", "The limits of an exited container cannot be updated.")
_ALREADY_RAN = Refusal("container {} has already run", "Create a new one: this container cannot be restarted.")
_ATTACH_STOPPED = Refusal("you cannot attach to a stopped container", "Start it first.")
_ATTACH_PAUSED = Refusal("you cannot attach to a paused container", "Unpause it first.")

_COLUMNS = {
    Phase.CREATED: 0,
    Phase.EXITED_EARLY: 0,
    Phase.RUNNING: 1,
    Phase.PAUSED: 2,
    Phase.ENDING: 3,
    Phase.STOPPED: 4,
}

REQUEST_ACTIONS: Mapping[Request, tuple[Action | Refusal, ...]] = {
    # Columns: CREATED, RUNNING, PAUSED, ENDING, STOPPED
    Request.START: (Action.LAUNCH, Action.NOTHING, Action.NOTHING, Action.NOTHING, _ALREADY_RAN),
    Request.STOP: (Action.NOTHING, Action.END, Action.END, Action.END, Action.NOTHING),
    Request.SIGNAL: (_NOT_RUNNING, Action.ACT, Action.ACT, Action.ACT, _NOT_RUNNING),
    Request.PAUSE: (_NOT_RUNNING, Action.ACT, _ALREADY_PAUSED, _NOT_RUNNING, _NOT_RUNNING),
    Request.UNPAUSE: (_NOT_PAUSED, _NOT_PAUSED, Action.ACT, _NOT_PAUSED, _NOT_PAUSED),
    Request.LIMIT: (Action.ACT, Action.ACT, Action.ACT, _HAS_ENDED, _HAS_ENDED),
    Request.CHECK: (_NOT_RUNNING, Action.ACT, Action.ACT, Action.ACT, _NOT_RUNNING),
    Request.JOIN: (_NOT_RUNNING, Action.ACT, _PAUSED, _NOT_RUNNING, _NOT_RUNNING),
    Request.ATTACH: (_ATTACH_STOPPED, Action.ACT, _ATTACH_PAUSED, Action.ACT, _ATTACH_STOPPED),
    Request.RESIZE: (_NOT_RUNNING, Action.ACT, Action.ACT, Action.ACT, _NOT_RUNNING),
    Request.REMOVE: (Action.ACT, _STILL_RUNNING, _STILL_RUNNING, _STILL_RUNNING, Action.ACT),
    Request.REMOVE_BY_FORCE: (Action.ACT, Action.KILL, Action.KILL, Action.KILL, Action.ACT),
}
"""The action or refusal for each request in each phase."""

_RESTARTABLE_REQUEST_ACTIONS: Mapping[Request, tuple[Action | Refusal, ...]] = {
    **REQUEST_ACTIONS,
    Request.START: (Action.LAUNCH, Action.NOTHING, Action.NOTHING, Action.NOTHING, Action.LAUNCH),
    Request.LIMIT: (Action.ACT, Action.ACT, Action.ACT, _HAS_ENDED, Action.ACT),
    Request.ATTACH: (Action.ACT, Action.ACT, _ATTACH_PAUSED, Action.ACT, Action.ACT),
}
"""The same for a restartable container."""


def action_for(record: ContainerRecord, request: Request) -> Action:
    """Return the action for a request. Raises FailedPrecondition if the container's phase does not allow it."""
    table = _RESTARTABLE_REQUEST_ACTIONS if record.config.restartable else REQUEST_ACTIONS
    action = table[request][_COLUMNS[record.phase]]
    if isinstance(action, Refusal):
        raise FailedPrecondition(action.message.format(record.id), remedy=action.remedy)
    return action
