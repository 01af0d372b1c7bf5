"""Parsers of untrusted text run in linear time (10 times the input, at most 13 times the steps), with short errors."""

import pytest
from lib.complexity.growth import GROWTH_MAX
from lib.complexity.parser_shapes import PARSERS, growth_of, parsers_of_the_source

from pyswarm.proto.errors import InvalidArgument


@pytest.mark.long
def test_every_parser_is_tried() -> None:
    missing = set(parsers_of_the_source()) - PARSERS.keys()
    assert not missing, "give them an entry in PARSERS of tests/lib/complexity/parser_shapes.py"


@pytest.mark.thorough
@pytest.mark.parametrize("parser", PARSERS)
def test_steps_grow_with_the_text(parser: str) -> None:
    assert {what: found for what, found in growth_of(parser).items() if found > GROWTH_MAX} == {}


def test_an_error_does_not_echo_a_huge_input() -> None:
    error = InvalidArgument(f"{'a' * 9000!r} is no name\nand\nso on", remedy="Write another.\n" * 1000)
    first, *more = error.message.splitlines()
    assert (len(first), first[:3], first[-11:], more) == (403, "'aa", "' is no name"[1:], ["and", "so on"])
    assert error.remedy.count("\n") == 40
