"""Click parameter types that convert directly to model values. Each error names the accepted format."""

from collections.abc import Callable, Mapping
from typing import Any, Generic, TypeVar

import click

from pyswarm.cli.command_classes import Decorator
from pyswarm.common.specs.canary import parse_canary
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


CANARY = Parsed("steps", parse_canary)
DURATION = Parsed("duration", parse_duration)
BYTES = Parsed("bytes", parse_bytes)
SWAP = Parsed("bytes", lambda text: -1 if text == "-1" else parse_bytes(text))
RATIO = Parsed("ratio", _ratio)
CPUS = Parsed("decimal", parse_nano_cpus)
COUNT = Parsed("count", _count)
INT = OOM_SCORE = PRIORITY = Parsed("number", _whole_number)
PLACEMENT_STRATEGY = OneOf("strategy", {"spread": PlacementStrategy.SPREAD, "binpack": PlacementStrategy.BINPACK})
VOLUME_POLICY = OneOf("policy", {"wait": VolumePolicy.WAIT, "empty": VolumePolicy.EMPTY})
STABLE_SLOTS = OneOf(
    "mode", {"ordered": StableSlots.ORDERED, "parallel": StableSlots.PARALLEL, "none": StableSlots.UNSET}
)
AVAILABILITY = OneOf(
    "availability", {"active": Availability.ACTIVE, "pause": Availability.PAUSE, "drain": Availability.DRAIN}
)
ROLE = OneOf("role", {"worker": Role.WORKER, "manager": Role.MANAGER})
RESTART_CONDITION = OneOf(
    "condition",
    {"none": RestartCondition.NONE, "on-failure": RestartCondition.ON_FAILURE, "any": RestartCondition.ANY},
)
CONCURRENCY = OneOf(
    "policy", {"forbid": Concurrency.FORBID, "allow": Concurrency.ALLOW, "replace": Concurrency.REPLACE}
)
REBALANCE = OneOf("mode", {"auto": True, "manual": False})
UPDATE_ORDER = OneOf("order", {"stop-first": UpdateOrder.STOP_FIRST, "start-first": UpdateOrder.START_FIRST})
ROLLBACK_FAILURE_ACTION = OneOf(
    "action", {"pause": FailureAction.PAUSE, "continue": FailureAction.CONTINUE, "retry": FailureAction.RETRY}
)
UPDATE_FAILURE_ACTION = OneOf(
    "action",
    {
        "pause": FailureAction.PAUSE,
        "continue": FailureAction.CONTINUE,
        "rollback": FailureAction.ROLLBACK,
        "retry": FailureAction.RETRY,
    },
)


def repeatable_option(name: str, metavar: str, help: str) -> Decorator:
    return click.option(f"--{name}", multiple=True, metavar=metavar, help=help)
