"""Values for the variables of a stack file, read from a file as Docker Compose reads its `.env`."""

import pytest

from pyswarm.cli.compose.dot_env import parse_dot_env
from pyswarm.proto.errors import InvalidStackFile


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("A=1", "1"),
        ("  export A = 1  ", "1"),
        ("A=", ""),
        ("A= # nothing", ""),
        ("A=a#b # why", "a#b"),
        ("A='${HOME} # \"x\"' # why", '${HOME} # "x"'),
        ('A="two words"', "two words"),
        (r'A="a\n\"b\" \$HOME"', 'a\n"b" $HOME'),
        ("A=${HOME}/x-$B", "/root/x-before"),
        ("A=${C:-none}", "none"),
        ("A=a=b", "a=b"),
        ("A: a:b", "a:b"),
        (r"A='Let\'s go \n'", r"Let's go \n"),
        ('A="first\nsecond" # two lines', "first\nsecond"),
        ("A=abc$", "abc$"),
        ("A=a$%b", "a$%b"),
        ("A=$2y$05$B", "$2y$05$B"),
        (r'A="\t\0123\x07\$5 $%"', "\tS\\x07$5 $%"),
        ("A=1\r", "1"),
    ],
)
def test_a_value_is_read_as_compose_reads_it(line: str, value: str) -> None:
    assert parse_dot_env(".env", f"# ports\n\nB=before\n{line}\n", {"HOME": "/root"})["A"] == value


def test_a_name_alone_leaves_the_value_to_the_environment() -> None:
    assert parse_dot_env(".env", "A\nB=$A\n", {"A": "outside"}) == {"A": "outside", "B": "outside"}


@pytest.mark.parametrize(
    ("text", "place", "message"),
    [
        ("A=1\n  two words\n", "2:3", "is not a variable assignment"),
        ("A='open\n", "1:1", "unterminated quoted value"),
        ("A='a\nb'\nB='a'b\n", "3:1", "unexpected text after the closing quote"),
        ("A=${B?first}\n", "1:1", "required variable B is not set: first"),
        ("A=${B\n", "1:1", "no closing brace"),
    ],
)
def test_an_invalid_line_is_reported_with_its_location(text: str, place: str, message: str) -> None:
    with pytest.raises(InvalidStackFile, match=message) as raised:
        parse_dot_env("prod.env", text, {})
    assert raised.value.message.startswith(f"prod.env:{place}: ")
    assert raised.value.remedy
