"""Collect all validation problems of a spec and report them in one error (pure)."""

import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

import msgspec

from pyswarm.proto.errors import InvalidArgument, InvalidReference, Problem

PROBLEMS_MAX: Final = 30
"""The maximum number of problems reported at once. Validation stops there."""


class ReferenceProblem(Problem):
    """A malformed image reference, which has an error class of its own."""


def raise_if_any(subject: str, problems: Iterable[Problem]) -> None:
    """Raise one `InvalidArgument` that lists all `problems` of `subject`, if there are any."""
    distinct = list(dict.fromkeys(islice(problems, PROBLEMS_MAX + 1)))
    if not distinct:
        return
    remedy = " ".join(dict.fromkeys(p.remedy for p in distinct))
    if len(distinct) == 1:
        error_class = InvalidReference if isinstance(distinct[0], ReferenceProblem) else InvalidArgument
        raise error_class(f"{subject}: {distinct[0].message}", remedy=remedy)
    lines = "".join(f"\n  - {p.message}" for p in distinct[:PROBLEMS_MAX])
    count = f"more than {PROBLEMS_MAX}" if len(distinct) > PROBLEMS_MAX else str(len(distinct))
    raise InvalidArgument(f"{subject} has {count} problems:{lines}", remedy=remedy)


def problems_from(parse: Callable[[str], object], text: str) -> Iterator[Problem]:
    """Yield the error of `parse(text)`, if any, as a problem."""
    try:
        parse(text)
    except InvalidReference as error:
        yield ReferenceProblem(error.message, error.remedy)
    except InvalidArgument as error:
        yield Problem(error.message, error.remedy)


def negative_problems(name: str, value: float) -> Iterator[Problem]:
    """Yield a problem when `value` is negative, infinite or not a number."""
    if not math.isfinite(value) or value < 0:
        yield Problem(f"{name} is {value:g}", f"{name[0].upper()}{name[1:]} must be a number of at least 0.")


def label_problems(labels: Mapping[str, str]) -> Iterator[Problem]:
    """Yield a problem for each label whose name cannot be written as NAME=VALUE."""
    for key in labels:
        if not key or any(c.isspace() or c == "=" for c in key):
            yield Problem(f"invalid label name {key!r}", "A label name must not be empty or contain spaces or =.")


def size_problems(spec: msgspec.Struct, max_bytes: int) -> Iterator[Problem]:
    """Yield a problem when `spec` takes more than `max_bytes` bytes as it is stored."""
    size = len(msgspec.msgpack.encode(spec))
    if size > max_bytes:
        yield Problem(
            f"the spec is too large: {size:,} bytes, the maximum is {max_bytes:,}",
            "Move long values into configs or the image, and keep labels short.",
        )
