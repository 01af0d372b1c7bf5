"""The task state machine (pure): choose the next step for one task on its node.

The inputs are the desired state, the observed state and the container's state. `controller.py` executes the step,
records the new state and calls again, until the result is WAIT. `companion_steps.py` refines the step for a task that
has init containers or sidecars.
"""

from enum import Enum

from pyswarm.common.values.units import format_bytes
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.healthcheck.state import HealthState


class Step(Enum):
    ACCEPT = "accept"
    PREPARE = "prepare"
    START = "start"
    RUN = "report RUNNING and publish its ports"
    REPUBLISH = "publish its ports again"
    UNPUBLISH = "unpublish its ports until it is ready again"
    UNHEALTHY = "stop the unhealthy container"
    RECORD_EXIT = "record the container's exit"
    LOST = "record that the container is gone"
    STOP = "stop"
    CANCEL = "shut down a task that never ran"
    RELEASE = "release the ended task's resources"
    WAIT = "wait"
    START_COMPANION = "start an init container, or start or restart a sidecar"
    STOP_SIDECAR = "stop an unhealthy sidecar, so that it is restarted"
    STOP_COMPANIONS = "stop the companions that outlive the main container"
    COMPANION_FAILED = "fail the task: an init container has failed, or a companion is gone"
    REBOOTED = "fail the task: the machine has restarted since it was prepared"


def next_step(
    desired: TaskState,
    state: TaskState,
    container: pb.Container | None,
    *,
    must_release: bool,
    health: HealthState = HealthState.PASSING,
    is_ready: bool = True,
    is_open: bool = True,
    has_rebooted: bool = False,
) -> Step:
    """Return the next step.

    `state` is the task's observed state, `container` its container if there is one, `must_release` whether it holds
    resources that are released when it ends, `health` and `is_ready` the probe results, and `is_open` whether its ports
    are published. `has_rebooted` is whether the machine has restarted since the task was prepared.
    """
    if state.is_terminal:
        return Step.RELEASE if must_release else Step.WAIT
    is_running = is_alive(container)
    has_ended = container is not None and container.state == pb.STOPPED
    if desired > TaskState.COMPLETE:
        # A container that exited before it could be stopped is reported with its real exit status.
        if has_ended and state is TaskState.RUNNING:
            return Step.RECORD_EXIT
        return Step.STOP if is_running else Step.CANCEL
    if state < TaskState.ACCEPTED:
        return Step.ACCEPT
    if state < TaskState.READY or (state is TaskState.READY and (container is None or has_rebooted)):
        # This also applies after an agent restart during preparation, which is idempotent.
        return Step.PREPARE
    if state in (TaskState.READY, TaskState.STARTING):
        if has_ended:
            return Step.RECORD_EXIT
        if desired < TaskState.RUNNING:
            return Step.WAIT
        return _starting_step(health, is_ready=is_ready) if is_running and state is TaskState.STARTING else Step.START
    if container is None:
        return Step.LOST
    # A power failure can erase the record of a container's start, and leave that of its creation.
    if has_rebooted and container.state == pb.CREATED:
        return Step.REBOOTED
    if has_ended:
        return Step.RECORD_EXIT
    if health is HealthState.FAILING:
        return Step.UNHEALTHY
    if is_ready == is_open:
        return Step.WAIT
    return Step.REPUBLISH if is_ready else Step.UNPUBLISH


def _starting_step(health: HealthState, *, is_ready: bool) -> Step:
    """A running container becomes a RUNNING task only once its probes pass."""
    if health is HealthState.FAILING:
        return Step.UNHEALTHY
    return Step.RUN if health is HealthState.PASSING and is_ready else Step.WAIT


def is_alive(container: pb.Container | None) -> bool:
    return container is not None and container.state in (pb.CONTAINER_RUNNING, pb.CONTAINER_PAUSED)


def final_status(container: pb.Container, *, was_requested: bool) -> tuple[TaskState, str, str]:
    """Return (state, message, err) of a task whose container has stopped."""
    if was_requested:
        return TaskState.SHUTDOWN, "shutdown", ""
    if container.exit_code == 0 and not container.error:
        return TaskState.COMPLETE, "finished", ""
    if container.oom_killed:
        return TaskState.FAILED, "failed", f"out of memory: task: non-zero exit ({container.exit_code})"
    if container.error:
        return TaskState.FAILED, "failed", container.error
    cause = (
        f"writable layer full ({format_bytes(container.config.layer_limit_bytes)}): " if container.layer_full else ""
    )
    return TaskState.FAILED, "failed", f"{cause}task: non-zero exit ({container.exit_code})"
