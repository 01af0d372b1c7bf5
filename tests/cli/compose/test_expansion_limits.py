"""Aliases and variables cannot make a short stack file or .env file fill the memory."""

import pytest

from pyswarm.cli.compose.dot_env import parse_dot_env
from pyswarm.cli.compose.interpolation import Interpolation
from pyswarm.cli.compose.loader import parse_document
from pyswarm.proto.errors import InvalidStackFile

LONG = "a" * 100_000


@pytest.mark.parametrize("anchored", [LONG, f"{{? {LONG} : 1}}"], ids=["value", "key"])
def test_aliases_of_a_long_text_are_limited(anchored: str):
    with pytest.raises(InvalidStackFile, match=r"s\.yml:2:4: more than 16,777,216 characters once aliases"):
        parse_document(f"x: &long {anchored}\ny: [{'*long, ' * 200}]\n", "s.yml")


def test_variables_are_limited_over_the_whole_file():
    document = parse_document("".join(f"k{number}: $A\n" for number in range(200)), "s.yml")
    with pytest.raises(InvalidStackFile, match=r"s\.yml:168:\d+: the variables up to here expand to more than"):
        Interpolation({"A": LONG}).tree(document)


def test_an_env_file_cannot_double_a_variable_without_end():
    with pytest.raises(InvalidStackFile, match=r"\.env:25:1: the variables up to here expand to more than"):
        parse_dot_env(".env", "A=a\n" + "A=$A$A\n" * 26, {})
