"""What `verdict.py` needs to know about a request and its service, and what it returns (pure)."""

from collections.abc import Mapping
from enum import Enum

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.convergence.watch import Watch
from pyswarm.common.rules.tasks.health import Assessment, assess
from pyswarm.common.rules.tasks.slot_history import SlotKey
from pyswarm.proto.model.health import ServiceHealth
from pyswarm.proto.model.objects import Service, Task, UpdateStatus
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import TaskState

ExitCounts = Mapping[tuple[SlotKey, int], int]
"""How many tasks have exited, by slot and spec version."""


class Goal(Struct, frozen=True):
    """The service to wait for.

    `baseline`, `previously_ended_ids`, `previous_exits` and `previous_spec` describe it before the request.
    """

    service_id: str
    name: str
    baseline: UpdateStatus = UpdateStatus()
    previously_ended_ids: frozenset[str] = frozenset()
    is_rollback: bool = False
    tolerates_crashes: bool = False
    """Whether tasks may fail until the progress deadline. Kubernetes apps often crash until their dependencies start.
    """
    watch: Watch = Watch()
    must_complete: bool = False
    """Whether it is a one-time step, whose tasks are done only when they have exited."""
    has_timeout: bool = False
    """Whether the caller limits the wait, and wants a program to have all that time to open its ports."""
    previous_exits: ExitCounts = {}
    accepts_paused_update: bool = False
    """Whether the request only scales or starts the service, so that tasks of its last working version fulfil it."""
    previous_spec: ServiceSpec | None = None
    changed_nothing: bool = False
    """Whether the request has left all followed services as they were, and so cannot have cured a crash loop."""


class Observation(Struct, frozen=True):
    """`service` is None when it is gone; `desired` is the number of tasks wanted now.

    `health` is the managers' assessment, if they make one, and `assessed_at` is the time by their clock.
    """

    service: Service | None
    desired: int = 0
    tasks: tuple[Task, ...] = ()
    hostnames: Mapping[str, str] = {}
    """A unique name for each node, by id: the tasks of a global service are grouped by it."""
    lost_node_ids: frozenset[str] = frozenset()
    health: ServiceHealth | None = None
    assessed_at: float = 0.0
    docker_node_ids: frozenset[str] = frozenset()
    """The nodes that use Docker Engine, and so cannot report what a task listens on."""

    def assessment(self) -> Assessment:
        """The managers report no details of slots, so their rule is applied to the tasks again."""
        assert self.service is not None
        facts = assess(
            self.service, self.tasks, desired=self.desired, lost_node_ids=self.lost_node_ids, now=self.assessed_at
        )
        return facts if self.health is None else replace(facts, health=self.health)


class Timers(Struct, frozen=True):
    """The monotonic times since which a condition has held without interruption."""

    stable_since: float | None = None
    unplaced_since: float | None = None


class Convergence(Enum):
    WORKING = "working"
    CONVERGED = "converged"
    FAILED = "failed"


class Slot(Struct, frozen=True):
    """The current state of one slot. `state` is None while it has no task. `wait` says what the task waits for."""

    name: str
    state: TaskState | None
    is_done: bool
    error: str = ""
    wait: str = ""


class ServiceProgress(Struct, frozen=True):
    name: str
    done: int
    desired: int
    slots: tuple[Slot, ...] = ()
    note: str = ""
    outcome: Convergence = Convergence.WORKING
    remedy: str = ""
    target_state: str = "running"
    """The state that counts as done: running, updated, rolled back, or complete."""
    warning: str = ""
    """A problem that remains although the service has converged, with the remedy on a second line."""
    remedy_if_undone: str | None = None
    """`remedy` without its advice to roll the service back. None if it has no such advice."""


class Verdict(Struct, frozen=True):
    progress: ServiceProgress
    timers: Timers
    recheck_at: float | None = None
