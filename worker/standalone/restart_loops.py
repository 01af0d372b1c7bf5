"""Decide whether a standalone container keeps restarting, which the node reports for an alert (pure).

Docker's restart delay alone does not show it: the delay is reset by every run that lasts ten seconds.
"""

from typing import Final

from pyswarm.worker.standalone.lifecycle import (
    RESTART_DELAY_FIRST_SECONDS,
    RESTART_DELAY_MAX_SECONDS,
    LifecycleState,
    Phase,
)

WINDOW_SECONDS: Final = 15 * 60
RESTARTS_MIN: Final = 4
BURST_SECONDS: Final = 30.0
"""Restarts within this time count once, such as those of a container that waits for its database after a boot."""


def restart_times(
    times: tuple[float, ...], old: LifecycleState, new: LifecycleState, *, exit_code: int, now: float
) -> tuple[float, ...]:
    """Return the times of the last restarts that count, after a change of state. `now` is monotonic."""
    if not new.restart_count:
        return ()  # the user has started it
    # A container that works for a while and exits with status 0 uses its restart policy as a schedule.
    is_crash = exit_code != 0 or new.pause_seconds > RESTART_DELAY_FIRST_SECONDS
    if new.restart_count == old.restart_count or not is_crash or (times and now - times[-1] < BURST_SECONDS):
        return times
    return (*times, now)[-RESTARTS_MIN:]


def keeps_restarting(state: LifecycleState, times: tuple[float, ...], *, now: float) -> bool:
    if state.is_stopped or state.phase not in (Phase.UP, Phase.WAITING):
        return False
    # The times are lost when the worker restarts, but the delay is stored.
    has_longest_delay = state.phase is Phase.WAITING and state.pause_seconds >= RESTART_DELAY_MAX_SECONDS
    return has_longest_delay or (len(times) == RESTARTS_MIN and now - times[0] <= WINDOW_SECONDS)
