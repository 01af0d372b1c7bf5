"""Parse cron schedules (five fields and a time zone) and compute their run times (pure).

The fields and the handling of daylight saving time follow Debian's cron: a job at a skipped time runs right after the
gap, and a job at a repeated time runs once. The libraries are imported on first use, to save memory on a manager
without scheduled jobs.
"""

from collections.abc import Iterator
from datetime import datetime, tzinfo
from functools import lru_cache
from typing import Final

from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import CronSchedule

_FIELDS: Final = 5
_SHORTHANDS: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
"""The shorthands of crontab(5). `@reboot` is missing because a cluster does not boot."""
_REMEDY: Final = 'Write five fields: minute hour day-of-month month day-of-week, for example "30 3 * * MON-FRI".'


def check_schedule(schedule: CronSchedule) -> None:
    """Raise `InvalidArgument` for an invalid expression or time zone, or a schedule that never fires."""
    from cronsim import CronSimError

    zone = _zone(schedule.time_zone)
    expression = schedule.expression
    count = len(_fields(schedule).split())
    if count != _FIELDS:
        raise InvalidArgument(f"schedule {expression!r} has {count} field{'s' * (count != 1)}", remedy=_REMEDY)
    try:
        next(_run_times(schedule, datetime(2024, 1, 1, tzinfo=zone)))
    except CronSimError as error:
        raise InvalidArgument(f"schedule {expression!r}: {str(error).lower()}", remedy=_REMEDY) from error
    except StopIteration as error:
        raise InvalidArgument(f"schedule {expression!r} never fires", remedy=_REMEDY) from error


def next_run_time(schedule: CronSchedule, after: float) -> float:
    """Return the first run time of a valid schedule after `after`, in seconds since the epoch."""
    start = datetime.fromtimestamp(int(after), _zone(schedule.time_zone))
    return next(_run_times(schedule, start)).timestamp()


def last_run_time(schedule: CronSchedule, until: float) -> float:
    """Return the last run time of a valid schedule up to `until`, or 0 if there was none."""
    start = datetime.fromtimestamp(int(until) + 1, _zone(schedule.time_zone))
    return next((m.timestamp() for m in _run_times(schedule, start, reverse=True)), 0.0)


def _run_times(schedule: CronSchedule, start: datetime, *, reverse: bool = False) -> Iterator[datetime]:
    from cronsim import CronSim

    return CronSim(_fields(schedule), start, reverse=reverse)


def _fields(schedule: CronSchedule) -> str:
    return _SHORTHANDS.get(schedule.expression.strip().lower(), schedule.expression)


@lru_cache(maxsize=256)
def _zone(name: str) -> tzinfo:
    from zoneinfo import ZoneInfo

    try:
        return ZoneInfo(name)
    except (OSError, ValueError, KeyError) as error:  # an unknown name is a KeyError
        raise InvalidArgument(
            f"time zone {name!r} is unknown", remedy="Use a name such as Europe/Berlin or UTC."
        ) from error
