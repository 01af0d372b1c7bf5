"""Parse and format the weekly window of `node reboot --window` (pure)."""

import re
from typing import Final

from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1.reboots_pb2 import RebootWindow

_WEEKDAYS: Final = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_DAY_MINUTES: Final = 24 * 60


def parse_window(text: str, *, time_zone: str) -> RebootWindow:
    """Parse `sun 03:00-05:00`. An end before the start is on the next day. Raises InvalidArgument."""
    match = re.fullmatch(
        r"([a-z]{3,9}) ([01]?[0-9]|2[0-3]):([0-5][0-9])-([01]?[0-9]|2[0-3]):([0-5][0-9])", text.lower()
    )
    weekdays = [number for number, name in enumerate(_WEEKDAYS) if match and name.startswith(match[1])]
    if match is None or not weekdays:
        raise InvalidArgument(f'invalid window "{text}"', remedy='Specify a day and two times: "sun 03:00-05:00".')
    start_minute, end_minute = int(match[2]) * 60 + int(match[3]), int(match[4]) * 60 + int(match[5])
    if start_minute == end_minute:
        raise InvalidArgument(f'the window "{text}" is empty', remedy="Specify an end that differs from the start.")
    minutes = (end_minute - start_minute) % _DAY_MINUTES
    return RebootWindow(
        weekday=weekdays[0], start_minute=start_minute, duration_seconds=minutes * 60, time_zone=time_zone
    )


def format_window(window: RebootWindow) -> str:
    end_minute = (window.start_minute + int(window.duration_seconds // 60)) % _DAY_MINUTES
    start, end = (f"{minute // 60:02}:{minute % 60:02}" for minute in (window.start_minute, end_minute))
    return f"{_WEEKDAYS[window.weekday].title()} {start}-{end} {window.time_zone}"
