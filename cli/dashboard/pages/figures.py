"""Format numbers and times. Durations are worded as in the CLI's tables."""

from datetime import UTC, datetime

import htpy as h

from pyswarm.common.values.human import ago

_MINUTE_SECONDS = 60


def core_count(value: float) -> str:
    """Return a capacity or a limit, with its unit."""
    return f"{round(value, 3):,g} core{'' if value == 1 else 's'}"


def cores(value: float) -> str:
    if 0 < value < 0.005:
        return "<0.01"
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def memory(size_bytes: float) -> str:
    """Return a size in binary units, with few enough digits that it does not flicker: `612 MiB`, `1.4 GiB`."""
    for unit in ("B", "KiB", "MiB", "GiB", "TiB", "PiB"):
        if size_bytes < 1000 or unit == "PiB":
            break
        size_bytes /= 1024
    number = f"{size_bytes:.1f}".removesuffix(".0") if size_bytes < 100 else f"{size_bytes:.0f}"
    return f"{number} {unit}"


def percent(ratio: float) -> str:
    return "<1%" if 0 < ratio < 0.005 else f"{ratio:.0%}"


def age(timestamp: float, now: float) -> str:
    """Return `3 minutes ago`. Seconds are not shown, so that an idle page does not change."""
    return "just now" if now - timestamp < _MINUTE_SECONDS else ago(timestamp, now).lower()


def clock_time(timestamp: float, now: float) -> h.Node:
    moment = datetime.fromtimestamp(timestamp, UTC).astimezone()
    return h.time(title=f"{moment:%Y-%m-%d %H:%M:%S %Z}")[clock_text(timestamp, now)]


def clock_text(timestamp: float, now: float) -> str:
    """Return the local time, with the date unless it is today's."""
    moment, today = (datetime.fromtimestamp(t, UTC).astimezone() for t in (timestamp, now))
    return f"{moment:%H:%M:%S}" if moment.date() == today.date() else f"{moment:%b %d %H:%M:%S}"
