"""Convert timestamps and durations between the Docker API's formats and the seconds that pyswarm uses."""

import re
from datetime import UTC, datetime
from typing import Final

from pyswarm.proto.errors import InvalidArgument

NEVER: Final = "0001-01-01T00:00:00Z"

_SECONDS = re.compile(r"-?[0-9]{1,11}(?:\.[0-9]{1,18})?")


def rfc3339(timestamp: float) -> str:
    """Format a timestamp in UTC with nine decimals; 0 means never."""
    return rfc3339_of_nanoseconds(nanoseconds(timestamp)) if timestamp else NEVER


def rfc3339_of_nanoseconds(timestamp_ns: int) -> str:
    seconds, nanos = divmod(timestamp_ns, 1_000_000_000)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{nanos:09d}Z"


def nanoseconds(seconds: float) -> int:
    # Convert the whole seconds and the fraction separately: a timestamp times 1e9 exceeds a float's precision.
    whole, fraction = divmod(seconds, 1)
    return int(whole) * 1_000_000_000 + round(fraction * 1e9)


def parse_timestamp(text: str, *, what: str) -> float:
    """Parse a query's `since` or `until`: fractional seconds or RFC 3339. An empty text gives 0."""
    if not text:
        return 0.0
    if _SECONDS.fullmatch(text):
        return float(text)
    try:
        parsed = datetime.fromisoformat(text)
        return (parsed if parsed.tzinfo else parsed.replace(tzinfo=UTC)).timestamp()
    except (ValueError, OverflowError) as error:
        raise InvalidArgument(
            f"invalid value for {what}: {text!r}", remedy="Write seconds since the epoch, as 1700000000.5."
        ) from error


def rfc3339_micros(timestamp: float) -> str:
    """Like `rfc3339`, but with six decimals, as used for cluster objects."""
    if not timestamp:
        return NEVER
    return datetime.fromtimestamp(timestamp, UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")
