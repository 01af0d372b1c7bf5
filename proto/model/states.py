"""Enumerations of the object model, and the order of task states.

Values equal those of `proto/v1/types.proto`. A task's observed and desired state only ever increase, so
any two reports about a task can be ordered without a clock (SwarmKit design/task_model.md).
"""

from enum import IntEnum
from typing import TypeVar

_E = TypeVar("_E", bound=IntEnum)


def keyword_of(value: IntEnum) -> str:
    """Return a value as flags, stack files and Docker's JSON write it: `on-failure`."""
    return value.name.lower().replace("_", "-")


def keywords(enumeration: type[_E]) -> dict[str, _E]:
    """Return an enumeration's values by keyword, without UNSET."""
    return {keyword_of(value): value for value in enumeration if value}


class Role(IntEnum):
    UNSET = 0
    WORKER = 1
    MANAGER = 2


class Availability(IntEnum):
    """The availability that the operator has set for a node."""

    UNSET = 0
    ACTIVE = 1
    PAUSE = 2
    DRAIN = 3


class NodeState(IntEnum):
    """What the dispatcher observes. DISCONNECTED is a graceful shutdown, DOWN a heartbeat timeout."""

    UNSET = 0
    UNKNOWN = 1
    DOWN = 2
    READY = 3
    DISCONNECTED = 4


class RotationPhase(IntEnum):
    """The phases of a root rotation (manager/core/ca/rotation.py)."""

    UNSET = 0
    TRUST = 1
    REISSUE = 2
    RETIRE = 3


class Reachability(IntEnum):
    UNSET = 0
    UNREACHABLE = 1
    REACHABLE = 2


class RestartCondition(IntEnum):
    UNSET = 0
    NONE = 1
    ON_FAILURE = 2
    ANY = 3


class UpdateOrder(IntEnum):
    UNSET = 0
    STOP_FIRST = 1
    START_FIRST = 2


class FailureAction(IntEnum):
    UNSET = 0
    PAUSE = 1
    CONTINUE = 2
    ROLLBACK = 3
    RETRY = 4


class UpdateState(IntEnum):
    UNSET = 0
    UPDATING = 1
    PAUSED = 2
    COMPLETED = 3
    ROLLBACK_STARTED = 4
    ROLLBACK_PAUSED = 5
    ROLLBACK_COMPLETED = 6

    @property
    def is_in_progress(self) -> bool:
        """Whether an update or rollback has started, and is neither paused nor completed."""
        return self in (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)


class JobState(IntEnum):
    UNSET = 0
    RUNNING = 1
    COMPLETE = 2
    FAILED = 3


class Concurrency(IntEnum):
    """What a scheduled run does while an earlier one is active: it is skipped, runs as well, or replaces it."""

    UNSET = 0
    FORBID = 1
    ALLOW = 2
    REPLACE = 3


class PublishMode(IntEnum):
    UNSET = 0
    INGRESS = 1
    HOST = 2


class VolumePolicy(IntEnum):
    """What a task does if the node with its volumes cannot run it; UNSET means to wait."""

    UNSET = 0
    WAIT = 1
    EMPTY = 2


class FolderState(IntEnum):
    """What a node has at a host path. A file counts as FILLED unless it has no bytes."""

    UNKNOWN = 0
    MISSING = 1
    EMPTY = 2
    FILLED = 3


class StartCondition(IntEnum):
    """The state that a dependency must reach before its dependent starts; UNSET means STARTED."""

    UNSET = 0
    STARTED = 1
    HEALTHY = 2
    COMPLETED = 3


class PlacementStrategy(IntEnum):
    """Which suitable node a task is placed on: the emptiest or the fullest."""

    UNSET = 0
    SPREAD = 1
    BINPACK = 2


class MountType(IntEnum):
    UNSET = 0
    BIND = 1
    VOLUME = 2
    TMPFS = 3
    TASK = 4
    IMAGE = 5


class CompanionKind(IntEnum):
    """An init container runs to completion before the next container starts; a sidecar runs beside the main one."""

    UNSET = 0
    INIT = 1
    SIDECAR = 2


class StableSlots(IntEnum):
    """Whether a service's slots are always 1 to N. With ORDERED, a slot first starts once the one below it is ready."""

    UNSET = 0
    ORDERED = 1
    PARALLEL = 2


class Persistence(IntEnum):
    """Whether replicas keep their files, host name and addresses. UNSET means that only a Compose project's do."""

    UNSET = 0
    PERSISTENT = 1
    DISPOSABLE = 2


class FilesFate(IntEnum):
    """What a node does with the files of an ended task that no later task has taken over."""

    UNDECIDED = 0
    SET_ASIDE = 1
    DISCARD = 2


class PrefetchState(IntEnum):
    """How far a replacement's images have come. With RELEASED its predecessor is stopping, and it may be placed."""

    NEEDS_NODE = 0
    PULLING = 1
    PULLED = 2
    RELEASED = 3


class TaskState(IntEnum):
    """A task's lifecycle. The number is the rank; REMOVE is a desired state only."""

    NEW = 0
    PENDING = 64
    ASSIGNED = 192
    ACCEPTED = 256
    PREPARING = 320
    READY = 384
    STARTING = 448
    RUNNING = 512
    COMPLETE = 576
    SHUTDOWN = 640
    FAILED = 704
    REJECTED = 768
    REMOVE = 800
    ORPHANED = 832

    @property
    def is_terminal(self) -> bool:
        """Whether a task observed in this state will never run again."""
        return self > TaskState.RUNNING

    @property
    def is_failure(self) -> bool:
        """Whether a task in this state failed, as opposed to completing or being stopped."""
        return self in (TaskState.FAILED, TaskState.REJECTED)
