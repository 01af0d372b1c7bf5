"""Parse the flags of `pyswarm user create` and `update` (pure)."""

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from pyswarm.cli.flags.types import OneOf
from pyswarm.common.values.ports import port_range
from pyswarm.common.values.units import parse_duration
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.users import PortRange, UserRole

USER_ROLE: Final = OneOf("role", {"viewer": UserRole.VIEWER, "operator": UserRole.OPERATOR, "admin": UserRole.ADMIN})

_DAYS = re.compile(r"([0-9]{1,5})d")
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")


def parse_expiry(text: str, *, now: float) -> float:
    """Return when a user expires, 0 for never. A date or time without a zone is in UTC."""
    text = text.strip()
    if text == "never":
        return 0.0
    remedy = "Give a duration (90d, 12h), a date (2030-01-31) or `never`."
    try:
        if _DATE.match(text):
            moment = datetime.fromisoformat(text)
            expires_at = (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()
        else:
            expires_at = now + (int(days[1]) * 86400 if (days := _DAYS.fullmatch(text)) else parse_duration(text))
    except (ValueError, InvalidArgument) as error:
        raise InvalidArgument(f'--expires "{text}" is neither a duration nor a date', remedy=remedy) from error
    if expires_at <= now:
        raise InvalidArgument(f'--expires "{text}" is not in the future', remedy=remedy)
    return expires_at


def parse_list(values: Sequence[str]) -> tuple[str, ...]:
    """Return the distinct items of a flag that may be repeated and comma-separated. A lone "" is the empty list."""
    if tuple(values) == ("",):
        return ()
    return tuple(dict.fromkeys(item.strip() for value in values for item in value.split(",")))


def parse_stacks(values: Sequence[str]) -> tuple[str, ...]:
    """Like `parse_list`, but "" is an error, so that an unset shell variable cannot grant access to all stacks."""
    stacks = parse_list(values)
    if values and not stacks:
        raise InvalidArgument("--stack is empty", remedy="Give a stack's name, or a prefix such as 'review-*'.")
    return stacks


def parse_port_ranges(values: Sequence[str]) -> tuple[PortRange, ...]:
    ranges = [
        port_range(text, text, remedy="Give --ports a port or a range: 8000-8099.") for text in parse_list(values)
    ]
    return tuple(PortRange(ports[0], ports[-1]) for ports in ranges)


def parse_domains(values: Sequence[str]) -> tuple[str, ...]:
    return parse_list([value.lower() for value in values])
