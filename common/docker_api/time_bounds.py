"""Parse the time in `--since`, `--until` and the filter `until`: a timestamp, a date or an age (pure)."""

from datetime import datetime

from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.values.units import parse_long_duration
from pyswarm.proto.errors import InvalidArgument


def parse_time_or_age(text: str, *, now: float) -> float:
    """Parse a timestamp, a date, or an age such as `24h` or `3d`. A date without a zone is local, as in Docker."""
    try:
        is_timestamp = text.replace(".", "", 1).isdigit() and text.isascii()
        return float(text) if is_timestamp else now - parse_long_duration(text)
    except InvalidArgument:
        pass  # not an age, so perhaps a date
    try:
        return datetime.fromisoformat(text).timestamp()
    except (ValueError, OverflowError) as error:
        raise InvalidArgument(
            f'"{text}" is neither a timestamp nor a duration', remedy="Write 2026-01-02T13:23:37Z, 42m or 3d."
        ) from error


def until_filter(filters: Filters, now: float, *, key: str = "until") -> float:
    """Return the timestamp before which objects match, or infinity if the filter is not given."""
    if len(filters.values(key)) > 1:
        raise InvalidArgument(f"more than one {key} filter specified", remedy="Give one.")
    return parse_time_or_age(filters.values(key)[0], now=now) if key in filters else float("inf")
