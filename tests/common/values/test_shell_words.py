"""A line is split into the words that a shell would make of it."""

import shlex

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyswarm.cli.flags.shell_words import split_words


@given(st.text(alphabet="ab é\t\r\n\\'\"#$", max_size=12))
def test_words_are_those_of_the_standard_library(text: str) -> None:
    try:
        expected = tuple(shlex.split(text))
    except ValueError:
        with pytest.raises(ValueError, match=r"no closing quotation|no escaped character"):
            split_words(text)
    else:
        assert split_words(text) == expected
