"""Parse and validate the canary steps of an update, such as `1,25%` (pure)."""

from collections.abc import Iterator, Sequence

from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import Problem

REMEDY = "Write increasing task counts or percentages: 1,25%."


def parse_canary(text: str) -> tuple[str, ...]:
    """Return the steps in `1,25%`, or none for an empty text. They are validated with the spec."""
    return tuple(step.strip() for step in text.split(",")) if text.strip() else ()


def canary_problems(what: str, steps: Sequence[str]) -> Iterator[Problem]:
    sizes: dict[bool, list[int]] = {True: [], False: []}
    for step in steps:
        is_percent = step.endswith("%")
        number = whole_number(step.removesuffix("%"), maximum=100 if is_percent else 1_000_000)
        if not number:
            yield Problem(f"invalid {what} canary step {step!r}", REMEDY)
            return
        sizes[is_percent].append(number)
    if any(numbers != sorted(set(numbers)) for numbers in sizes.values()):
        yield Problem(f"the {what} canary steps {', '.join(steps)} do not increase", REMEDY)
