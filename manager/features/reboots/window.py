"""The weekly window for reboots: validation, and when it is open (pure)."""

from typing import Final

from pyswarm.common.values.cron import check_schedule, last_run_time, next_run_time
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.reboots import RebootWindow
from pyswarm.proto.model.spec import CronSchedule

DURATION_SECONDS_MIN: Final = 300
DURATION_SECONDS_MAX: Final = 86_400


def validate_window(window: RebootWindow) -> None:
    if not window.time_zone:
        raise InvalidArgument(
            "the reboot window has no time zone", remedy="Add --time-zone, such as UTC or Europe/Berlin."
        )
    if not (0 <= window.weekday < 7 and 0 <= window.start_minute < 24 * 60):
        raise InvalidArgument(
            "the reboot window has an invalid start", remedy="Use a day of the week and a time from 00:00 to 23:59."
        )
    if not DURATION_SECONDS_MIN <= window.duration_seconds <= DURATION_SECONDS_MAX:
        raise InvalidArgument("the reboot window has an invalid length", remedy="Use between 5 minutes and 24 hours.")
    check_schedule(_schedule(window))


def window_start(window: RebootWindow, *, now: float) -> float:
    """Return the start of the window that is open now, or else of the next one."""
    last_start = last_run_time(_schedule(window), now)
    return last_start if now < last_start + window.duration_seconds else next_run_time(_schedule(window), now)


def _schedule(window: RebootWindow) -> CronSchedule:
    hour, minute = divmod(window.start_minute, 60)
    return CronSchedule(f"{minute} {hour} * * {(window.weekday + 1) % 7}", window.time_zone)
