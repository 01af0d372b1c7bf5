"""Parse `--since` and `--until`: a timestamp, or a duration before now (pure)."""

from pyswarm.common.docker_api.time_bounds import parse_time_or_age

_EARLIEST = 1.0
"""The timestamp used for `--since 0`, because 0 itself means that there is no bound."""


def parse_since(text: str, *, now: float) -> float:
    """Return seconds since the epoch, or 0 for "". As in Docker, a timestamp without a zone is in local time."""
    return max(_EARLIEST, parse_time_or_age(text, now=now)) if text else 0.0
