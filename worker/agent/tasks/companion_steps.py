"""The state machine of a task with init containers or sidecars (pure). It refines the step that `steps.py` chose.

Progress is read from the containers' states, never remembered, so a restarted agent continues where the last one was.
`companions.py` carries out the steps.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.healthcheck.state import HealthState
from pyswarm.worker.agent.tasks.steps import Step, is_alive

RESTART_DELAY_SECONDS_MIN: Final = 1.0
RESTART_DELAY_SECONDS_MAX: Final = 60.0


class CompanionState(NamedTuple):
    """The fields after `container` apply to sidecars only."""

    container: pb.Container | None
    is_sidecar: bool = False
    blocks_start: bool = False
    health: HealthState = HealthState.PASSING
    passes_readiness: bool = True
    has_failed: bool = False
    """It has exited or been unhealthy at least once."""
    is_restarting: bool = False
    """It is being stopped as unhealthy, or its restart delay is not over."""
    is_skipped: bool = False
    """It is an init container whose work an earlier task has left in the task volumes."""

    @property
    def is_ready(self) -> bool:
        """Whether this companion is ready for the task to receive connections. An init container always is."""
        if not self.is_sidecar:
            return True
        return is_alive(self.container) and self.health is HealthState.PASSING and self.passes_readiness


class CompanionStep(NamedTuple):
    """`companion` is the index of the companion that the step concerns or waits for."""

    step: Step
    companion: int | None = None


def next_companion_step(
    step: Step,
    *,
    desired: TaskState,
    state: TaskState,
    main: pb.Container | None,
    companions: Sequence[CompanionState],
    has_rebooted: bool = False,
) -> CompanionStep:
    """Return the next step.

    `step` is what `next_step` chose for the main container, taking the sidecars' readiness into account. `has_rebooted`
    is whether the machine has restarted since the task was prepared.
    """
    is_any_alive = any(is_alive(companion.container) for companion in companions)
    # The managers treat a final state as meaning that the task's volumes are free, so all containers must stop first.
    if state.is_terminal:
        return CompanionStep(Step.STOP_COMPANIONS if is_any_alive else step)
    if desired > TaskState.COMPLETE:
        return CompanionStep(Step.STOP if is_any_alive else step)
    if step in (Step.RECORD_EXIT, Step.LOST):
        return CompanionStep(Step.STOP_COMPANIONS if is_any_alive else step)
    if step in (Step.ACCEPT, Step.PREPARE):
        return CompanionStep(step)
    if has_rebooted and not is_any_alive and not is_alive(main):
        # What the init containers wrote may be lost, and so may the runtime's record that they ran.
        return CompanionStep(Step.REBOOTED)
    if state is TaskState.READY and any(companion.container is None for companion in companions):
        return CompanionStep(Step.PREPARE)
    if desired < TaskState.RUNNING or step not in (Step.START, Step.WAIT):
        return CompanionStep(step)
    return _next_in_order(main, companions) or CompanionStep(step)


def _next_in_order(main: pb.Container | None, companions: Sequence[CompanionState]) -> CompanionStep | None:
    """Return the step for the first companion that needs one or blocks the others; None if there is none."""
    containers = (*(companion.container for companion in companions), main)
    last_started = max((index for index, container in enumerate(containers) if has_started(container)), default=0)
    for index, companion in enumerate(companions):
        has_successor_started = index < last_started
        if companion.is_sidecar:
            step = _sidecar_step(companion, has_successor_started=has_successor_started)
        else:
            step = None if has_successor_started or companion.is_skipped else _init_container_step(companion.container)
        if step is not None:
            return CompanionStep(step, index)
    return None


def _init_container_step(container: pb.Container | None) -> Step | None:
    # A companion whose container is gone is not recreated, because it may have run.
    if container is None:
        return Step.COMPANION_FAILED
    if is_alive(container):
        return Step.WAIT
    if container.state != pb.STOPPED:
        return Step.START_COMPANION
    return Step.COMPANION_FAILED if container.exit_code or container.error else None


def _sidecar_step(sidecar: CompanionState, *, has_successor_started: bool) -> Step | None:
    if sidecar.container is None:
        return Step.COMPANION_FAILED
    if sidecar.is_restarting:
        return None
    if not is_alive(sidecar.container):
        return Step.START_COMPANION
    if sidecar.health is HealthState.FAILING:
        return Step.STOP_SIDECAR
    # A sidecar may depend on the main container. To avoid a deadlock, stop waiting for it after its first failure, and
    # never wait for its readiness check.
    is_awaited = sidecar.blocks_start and not has_successor_started and not sidecar.has_failed
    return Step.WAIT if is_awaited and sidecar.health is HealthState.STARTING else None


def has_started(container: pb.Container | None) -> bool:
    """Whether a container has started. After a failed restart a sidecar is CREATED again, with its old start time."""
    return container is not None and (container.state > pb.CREATED or bool(container.started_at))


def restart_delay_seconds(previous_seconds: float, *, ran_seconds: float) -> float:
    """Return the delay before a sidecar's restart. It doubles, unless the sidecar outlasted the longest delay."""
    if ran_seconds >= RESTART_DELAY_SECONDS_MAX:
        return RESTART_DELAY_SECONDS_MIN
    return min(RESTART_DELAY_SECONDS_MAX, max(RESTART_DELAY_SECONDS_MIN, 2 * previous_seconds))


def exit_description(label: str, container: pb.Container | None) -> str:
    """Return how the companion called `label` has ended."""
    if container is None:
        return f"{label} is gone"
    if container.error:
        return f"{label}: {container.error}"
    cause = " (out of memory)" if container.oom_killed else " (writable layer full)" if container.layer_full else ""
    return f"{label} exited with code {container.exit_code}{cause}"
