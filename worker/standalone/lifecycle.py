"""The lifecycle of a standalone container (pure): Docker's restart policies, and the effect of stops and boots.

    RESTING -> UP -> RESTING | WAITING | REMOVING      WAITING -> UP      UP -> DOWN -> RESTING | WAITING | REMOVING

    policy            after an exit                          after a boot
    always            restarted                              started, even if the user had stopped it
    unless-stopped    restarted                              started, unless the user had stopped it
    on-failure[:n]    restarted if it failed, up to n times  left alone

A container that the user has stopped is not restarted after its exit. `controller.py` executes these decisions.
"""

from enum import Enum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.proto.model.standalone import StandaloneSpec

RESTART_DELAY_FIRST_SECONDS: Final = 0.1
RESTART_DELAY_MAX_SECONDS: Final = 60.0
BACKOFF_RESET_SECONDS: Final = 10.0
"""After a run of this length, the restart delay is reset. All three values are Docker's."""

REMOVAL_DELAY_SECONDS: Final = 1.0
"""How long a container with `auto_remove` outlasts an exit that nobody waited for or caused.

dockerode and docker-py ask for its logs and exit status only after the start, and count on dockerd being slow.
"""


class Phase(Enum):
    RESTING = "resting"
    """It is not running, and no action is pending."""
    UP = "up"
    """It is starting or running, or its exit has not been handled yet."""
    WAITING = "waiting"
    """Its policy starts it at `start_at`."""
    DOWN = "down"
    """It was stopped for a machine shutdown, not at the user's request."""
    REMOVING = "removing"


class LifecycleState(Struct, frozen=True, omit_defaults=True):
    """The persistent state of a container besides its spec. `start_at` is in seconds since the epoch."""

    phase: Phase = Phase.RESTING
    was_started: bool = False
    is_stopped: bool = False
    """The user has stopped it since its last start."""
    restart_count: int = 0
    pause_seconds: float = 0.0
    start_at: float = 0.0
    has_booted: bool = False
    """The machine has rebooted, and the restart policy has not been applied to the container yet."""
    with_volumes: bool = False


class ObservedState(Struct, frozen=True):
    """The state that the runtime reports. `is_running` includes paused; `started_at` identifies the run."""

    is_running: bool = False
    started_at: float = 0.0
    finished_at: float = 0.0
    exit_code: int = 0
    was_stopped: bool = False
    image_id: str = ""
    health: str = ""
    failing_streak: int = 0


class Step(Enum):
    REST = "nothing to do"
    WATCH = "run its health check"
    ADOPT = "adopt a container that was started directly in the runtime"
    HANDLE_BOOT = "apply its restart policy after a boot"
    HANDLE_EXIT = "release its network and apply its restart policy"
    PAUSE = "wait for the restart delay"
    START = "restart it"
    REMOVE = "remove it"


def next_step(state: LifecycleState, observed: ObservedState, now: float) -> Step:
    if state.phase is Phase.REMOVING:
        return Step.REMOVE
    if state.has_booted:
        return Step.HANDLE_BOOT
    if observed.is_running:
        return Step.WATCH if state.phase is Phase.UP else Step.ADOPT
    if state.phase is Phase.UP:
        return Step.HANDLE_EXIT
    if state.phase is Phase.WAITING:
        return Step.PAUSE if seconds_to_start(state, now) > 0 else Step.START
    return Step.REST


def seconds_to_start(state: LifecycleState, now: float) -> float:
    """Return the remaining restart delay; 0 if the clock was set back to before the delay began."""
    remaining = state.start_at - now
    return remaining if 0 < remaining <= state.pause_seconds + RESTART_DELAY_FIRST_SECONDS else 0.0


def started_by_user(state: LifecycleState) -> LifecycleState:
    """A manual start resets the restart policy's counters."""
    return LifecycleState(Phase.UP, was_started=state.was_started)


def started_by_policy(state: LifecycleState) -> LifecycleState:
    return replace(state, phase=Phase.UP, start_at=0.0)


def stopped(state: LifecycleState) -> LifecycleState:
    return replace(state, is_stopped=True, phase=Phase.RESTING if state.phase is Phase.WAITING else state.phase)


def removing(state: LifecycleState, *, with_volumes: bool) -> LifecycleState:
    return replace(state, phase=Phase.REMOVING, with_volumes=with_volumes)


def after_exit(
    state: LifecycleState, spec: StandaloneSpec, observed: ObservedState, *, now: float, is_restarted: bool = False
) -> LifecycleState:
    """Return the state after an exit. `is_restarted` means that a restart operation stopped the container."""
    was_started = state.was_started or observed.started_at > 0
    is_stopped = state.is_stopped or (observed.was_stopped and not is_restarted)
    resting = replace(state, phase=Phase.RESTING, was_started=was_started, is_stopped=is_stopped)
    if is_restarted:
        return resting
    if spec.auto_remove:
        return removing(resting, with_volumes=True)
    if is_stopped or not _should_restart(spec, resting, has_failed=observed.exit_code != 0):
        return resting
    return _waiting(resting, now, ran_long=observed.finished_at - observed.started_at >= BACKOFF_RESET_SECONDS)


def restarts_after(state: LifecycleState, spec: StandaloneSpec, *, has_failed: bool) -> bool:
    """Whether the policy will restart it when its current run ends by itself."""
    return state.phase is Phase.UP and not state.is_stopped and _should_restart(spec, state, has_failed=has_failed)


def after_failed_start(state: LifecycleState, spec: StandaloneSpec, *, now: float, by_policy: bool) -> LifecycleState:
    """Return the state after a failed start.

    A manual start returns the error to the user. A restart policy keeps trying, because after a boot a dependency (a
    cluster network, or a container whose namespace is shared) may come up later.
    """
    resting = replace(state, phase=Phase.RESTING)
    if spec.auto_remove:
        return removing(resting, with_volumes=True)
    if by_policy and _should_restart(spec, resting, has_failed=True):
        return _waiting(resting, now, ran_long=False)
    return resting


def after_boot(state: LifecycleState, spec: StandaloneSpec, observed: ObservedState) -> LifecycleState:
    if observed.is_running:
        return replace(state, phase=Phase.UP, has_booted=False)
    if spec.auto_remove:
        return removing(LifecycleState(), with_volumes=True)
    was_started = state.was_started or observed.started_at > 0
    is_stopped = state.is_stopped or (state.phase is Phase.UP and observed.was_stopped)
    if was_started and (spec.restart.name == "always" or (spec.restart.name == "unless-stopped" and not is_stopped)):
        return LifecycleState(Phase.WAITING, was_started=True)
    return LifecycleState(was_started=was_started, is_stopped=is_stopped, restart_count=state.restart_count)


def after_update(state: LifecycleState, spec: StandaloneSpec) -> LifecycleState:
    """Removing the policy cancels a pending restart. A new policy does not start an exited container."""
    is_cancelled = state.phase is Phase.WAITING and not has_policy(spec)
    return replace(state, phase=Phase.RESTING) if is_cancelled else state


def has_policy(spec: StandaloneSpec) -> bool:
    return spec.restart.name not in ("", "no")


def _should_restart(spec: StandaloneSpec, state: LifecycleState, *, has_failed: bool) -> bool:
    if spec.restart.name == "on-failure":
        return has_failed and not 0 < spec.restart.max_attempts <= state.restart_count
    return has_policy(spec)


def _waiting(state: LifecycleState, now: float, *, ran_long: bool) -> LifecycleState:
    doubled = 0.0 if ran_long else 2 * state.pause_seconds
    pause = min(max(doubled, RESTART_DELAY_FIRST_SECONDS), RESTART_DELAY_MAX_SECONDS)
    count = state.restart_count + 1
    return replace(state, phase=Phase.WAITING, restart_count=count, pause_seconds=pause, start_at=now + pause)
