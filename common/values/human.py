"""Human-readable times, durations, sizes and counts. Durations and sizes are worded as in Docker."""

import re
from datetime import UTC, datetime
from typing import Any

_MINUTE, _HOUR = 60, 3600
_DAY_HOURS, _WEEK_HOURS, _MONTH_HOURS, _YEAR_HOURS = 24, 7 * 24, 30 * 24, 365 * 24


def human_duration(seconds: float) -> str:
    """Return an approximate duration: `About a minute`, `3 hours`."""
    whole = int(seconds)
    if whole < 1:
        return "Less than a second"
    if whole == 1:
        return "1 second"
    if whole < _MINUTE:
        return f"{whole} seconds"
    if whole < 2 * _MINUTE:
        return "About a minute"
    if whole < _HOUR:
        return f"{whole // _MINUTE} minutes"
    hours = int(seconds / _HOUR + 0.5)
    if hours == 1:
        return "About an hour"
    if hours < 48:
        return f"{hours} hours"
    for limit, unit, name in (
        (2 * _WEEK_HOURS, _DAY_HOURS, "days"),
        (2 * _MONTH_HOURS, _WEEK_HOURS, "weeks"),
        (2 * _YEAR_HOURS, _MONTH_HOURS, "months"),
    ):
        if hours < limit:
            return f"{hours // unit} {name}"
    return f"{hours // _YEAR_HOURS} years"


def ago(timestamp: float, now: float) -> str:
    """Return how long before `now` the timestamp was. One in the future counts as now."""
    return f"{human_duration(max(0.0, now - timestamp))} ago"


def utc_time(moment: float | datetime, *, with_seconds: bool = True) -> str:
    """Return a timestamp, or a time with a zone, as messages show it: `2026-01-31 23:59:59 UTC`."""
    utc = moment.astimezone(UTC) if isinstance(moment, datetime) else datetime.fromtimestamp(moment, UTC)
    return f"{utc:%Y-%m-%d %H:%M:%S} UTC" if with_seconds else f"{utc:%Y-%m-%d %H:%M} UTC"


def iso_time(timestamp: float) -> str:
    """Return a timestamp in ISO 8601, to the second: `2026-01-31T23:59:59Z`."""
    return f"{datetime.fromtimestamp(timestamp, UTC):%Y-%m-%dT%H:%M:%SZ}"


def size(count: int, digits: int = 3) -> str:
    """Format bytes in decimal units: 4270000 → `4.27MB`. Some of Docker's lists use four significant digits."""
    value = float(count)
    for unit in ("B", "kB", "MB", "GB", "TB"):
        if value < 999.5:  # a larger value would round up to 1000
            return f"{value:.{digits}g}{unit}"
        value /= 1000
    return f"{value:.{digits}g}PB"


def plural(number: int, noun: str) -> str:
    """Return `1 node`, `2 nodes`, `1,000 nodes`."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def natural_key(name: str) -> tuple[Any, ...]:
    """Sort key that puts web.2 before web.10. Text is always at even indexes, so keys are comparable."""
    return tuple(int(part) if index % 2 else part for index, part in enumerate(re.split(r"(\d+)", name)))
