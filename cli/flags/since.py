"""`--since`: a moment, or a length of time before now (pure)."""

from pyswarm.proto.codec.docker.times import parse_time_or_age

_EARLIEST = 1.0
"""What `--since 0` comes to: a bound of 0 is none."""


def parse_since(text: str, *, now: float) -> float:
    """Return seconds since the epoch; 0 when nothing is given. A moment without a zone is in ours, as in Docker."""
    return max(_EARLIEST, parse_time_or_age(text, now=now)) if text else 0.0
