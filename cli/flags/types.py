"""Click parameter types that convert directly to model values. Each error names the accepted format."""

import math
from collections.abc import Callable, Mapping
from typing import Any, Generic, TypeVar

import click

from pyswarm.common.specs.canary import parse_canary
from pyswarm.common.specs.storage.failover import FAILOVER_MODES
from pyswarm.common.values.units import parse_bytes, parse_duration, parse_nano_cpus
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.states import (
    Availability,
    Concurrency,
    FailureAction,
    PlacementStrategy,
    RestartCondition,
    Role,
    StableSlots,
    UpdateOrder,
    VolumePolicy,
    keywords,
)

T = TypeVar("T")


class Parsed(click.ParamType, Generic[T]):  # type: ignore[type-arg, unused-ignore]
    """A parameter type that wraps a parser. The parser's InvalidArgument becomes a usage error."""

    def __init__(self, name: str, parse: Callable[[str], T]) -> None:
        self.name = name
        self._parse = parse

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not isinstance(value, str):
            return value
        try:
            return self._parse(value)
        except InvalidArgument as error:
            self.fail(str(error), param, ctx)


class OneOf(Parsed[T]):
    """A choice of keywords, each mapped to a value."""

    def __init__(self, name: str, words: Mapping[str, T]) -> None:
        super().__init__(name, self._look_up)
        self._words = words

    def _look_up(self, text: str) -> T:
        if text not in self._words:
            raise InvalidArgument(f'"{text}" is not one of: {", ".join(self._words)}')
        return self._words[text]

    def get_metavar(self, param: click.Parameter, ctx: click.Context) -> str:  # noqa: ARG002
        return "|".join(self._words)


def _count(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) <= 18):
        raise InvalidArgument(f'"{text}" is not a non-negative integer')
    return int(text)


def _whole_number(text: str) -> int:
    digits = text.removeprefix("-")
    if not (digits.isascii() and digits.isdigit() and len(digits) <= 18):
        raise InvalidArgument(f'"{text}" is not an integer')
    return int(text)


def _ratio(text: str) -> float:
    try:
        ratio = float(text)
    except ValueError:
        ratio = -1.0
    if not 0.0 <= ratio <= 1.0:
        raise InvalidArgument(f'"{text}" is not a number from 0 to 1')
    return ratio


def whole_timeout(*, minimum: int, maximum: float = math.inf) -> Parsed[int]:
    """Like `TIMEOUT`, where the receiver takes whole seconds. A fraction is rounded up: it must not become 0."""

    def parse(text: str) -> int:
        try:
            seconds = int(text)
        except ValueError:
            seconds = math.ceil(_timeout(text))

        if not minimum <= seconds <= maximum:
            limit = f"at least {minimum}" if seconds < minimum else f"at most {maximum}"
            raise InvalidArgument(f'"{text}" is out of range', remedy=f"Give {limit} seconds.")
        return seconds

    return Parsed("timeout", parse)


def _timeout(text: str) -> float:
    try:
        duration = f"{float(text):f}s"
    except ValueError:
        duration = text

    try:
        return parse_duration(duration)
    except InvalidArgument:
        raise InvalidArgument(
            f'"{text}" is not a timeout', remedy="Write seconds, such as 90, or a duration with units, such as 1m30s."
        ) from None


CANARY = Parsed("steps", parse_canary)
DURATION = Parsed("duration", parse_duration)
TIMEOUT = Parsed("timeout", _timeout)
"""Seconds or a duration. Other durations need a unit: `--cert-expiry 90` may well mean days."""
STOP_TIMEOUT = whole_timeout(minimum=-1)
BYTES = Parsed("bytes", parse_bytes)
SWAP = Parsed("bytes", lambda text: -1 if text == "-1" else parse_bytes(text))
RATIO = Parsed("ratio", _ratio)
CPUS = Parsed("decimal", parse_nano_cpus)
COUNT = Parsed("count", _count)
INT = Parsed("number", _whole_number)
PLACEMENT_STRATEGY = OneOf("strategy", keywords(PlacementStrategy))
FAILOVER = OneOf("mode", FAILOVER_MODES)
VOLUME_POLICY = OneOf("policy", keywords(VolumePolicy))
STABLE_SLOTS = OneOf("mode", keywords(StableSlots) | {"none": StableSlots.UNSET})
AVAILABILITY = OneOf("availability", keywords(Availability))
ROLE = OneOf("role", keywords(Role))
RESTART_CONDITION = OneOf("condition", keywords(RestartCondition))
CONCURRENCY = OneOf("policy", keywords(Concurrency))
REBALANCE = OneOf("mode", {"auto": True, "manual": False})
UPDATE_ORDER = OneOf("order", keywords(UpdateOrder))
ROLLBACK_FAILURE_ACTION = OneOf(
    "action", {"pause": FailureAction.PAUSE, "continue": FailureAction.CONTINUE, "retry": FailureAction.RETRY}
)
UPDATE_FAILURE_ACTION = OneOf("action", keywords(FailureAction))
