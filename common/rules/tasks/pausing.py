"""How a task reports that a user has paused it: as not ready, so that it gets no connections (pure)."""

from typing import Final

from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.reasons import ReasonCode

PAUSED: Final = "it is paused until `pyswarm compose unpause`"
"""Takes the place of a readiness check's output. It is stored, so it must not be reworded."""


def is_paused(status: TaskStatus) -> bool:
    return status.is_shut and status.reason == ReasonCode.NOT_READY.of(output=PAUSED)
