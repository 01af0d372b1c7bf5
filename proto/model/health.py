"""How a service is doing, as the managers report it. The rule is in common/rules/tasks/health.py.

States and reasons cross the API as strings, so that a client can show one that a later version adds.
"""

from enum import StrEnum
from typing import Final

from pyswarm.proto.model.strict import Struct

FAILURE_WINDOW_SECONDS: Final = 15 * 60
FAILURES_MAX: Final = 3
"""A service with more failures than this within the window is unstable, even while all its replicas serve."""


class HealthState(StrEnum):
    STARTING = "starting"
    SERVING = "serving"
    DEGRADED = "degraded"
    CRASH_LOOP = "crash loop"
    DOWN = "down"
    COMPLETED = "completed"


class HealthReason(StrEnum):
    """Why a service or one of its slots is in its state. docs/reference/services.md describes each."""

    READY = "ready"
    RESTARTED = "restarted"
    UNSTABLE = "unstable"
    STARTING = "starting"
    HELD = "held"
    BLOCKED = "blocked"
    UPDATING = "updating"
    UPDATE_PAUSED = "update-paused"
    RESTARTING = "restarting"
    KEEPS_EXITING = "keeps-exiting"
    GIVEN_UP = "given-up"
    UNSCHEDULABLE = "unschedulable"
    START_OVERDUE = "start-overdue"
    NODE_LOST = "node-lost"
    NOT_READY = "not-ready"
    PORT_NOT_SERVED = "port-not-served"
    SCALED_TO_ZERO = "scaled-to-zero"
    STOPPED = "stopped"
    NO_MATCHING_NODE = "no-matching-node"
    EXITED = "exited"
    SCHEDULED = "scheduled"
    JOB_RUNNING = "job-running"
    JOB_FAILED = "job-failed"


class ServiceHealth(Struct, frozen=True, omit_defaults=True, gc=False):
    """`message` is the reason as a sentence. `cause` quotes an error, usually of the task `task_id`, or is "".

    `since` is when the state began, as far as the stored tasks show. `serving` counts the slots that take requests
    now, `completed` those whose task exited with status 0 for good, and `missing` the other desired slots that do not
    keep a ready task running.
    """

    state: str = ""
    reason: str = ""
    message: str = ""
    cause: str = ""
    task_id: str = ""
    since: float = 0.0
    serving: int = 0
    missing: int = 0
    completed: int = 0

    @property
    def is_problem(self) -> bool:
        """Whether someone should look at the service."""
        is_failing = self.state in (HealthState.DEGRADED, HealthState.CRASH_LOOP, HealthState.DOWN)
        return is_failing or self.reason in (HealthReason.UNSTABLE, HealthReason.UPDATE_PAUSED)

    @property
    def is_settled(self) -> bool:
        """Whether time alone cannot change it, but only a change of the service, its tasks or their nodes."""
        return self.reason in (
            HealthReason.READY,
            HealthReason.EXITED,
            HealthReason.SCALED_TO_ZERO,
            HealthReason.STOPPED,
        )

    @property
    def text(self) -> str:
        return f"{self.message}: {self.cause}" if self.cause else self.message
