"""Every command that a message suggests to the user exists, with its flags."""

import re
from collections.abc import Iterator

import click
import pytest
from lib.source_checks.source import ROOT, product_files

from pyswarm.cli.main import cli

_FILLED_IN = re.compile(r"\{[^{}]*\}")
_GLOBAL_CONTEXT = re.compile(r"^--context \S+")
_FOR_ANY = re.compile(r"[…|]|[A-Z]{4}|^--$")
"""Placeholders, as in `pyswarm container …` and `pyswarm COMMAND --help`."""


def suggested_commands() -> Iterator[tuple[str, str]]:
    """Yield each command line between backticks, with its location."""
    for file in product_files():
        for line in re.findall(r"`pyswarm ([^`\n]*)`", (ROOT / file).read_text()):
            yield line, str(file)


def unknown_word(line: str) -> str | None:
    """Return the first word that the command line would not take."""
    command: click.Command = cli
    for word in _GLOBAL_CONTEXT.sub("", _FILLED_IN.sub("…", line)).split():
        if _FOR_ANY.search(word):
            if isinstance(command, click.Group):
                return None
        elif word.startswith("-") and word != "-":
            known = {option for parameter in command.params for option in (*parameter.opts, *parameter.secondary_opts)}
            if word.partition("=")[0] not in known | {"--help"}:
                return word
        elif isinstance(command, click.Group):
            found = command.get_command(click.Context(command), word)
            if found is None:
                return word
            command = found
    return None


@pytest.mark.long
def test_suggested_commands_exist() -> None:
    lines = list(suggested_commands())
    assert len(lines) > 100
    assert [(line, file) for line, file in lines if unknown_word(line)] == []


def test_unknown_commands_and_flags_are_detected() -> None:
    assert [unknown_word(line) for line in ("node sl", "node ls --fliter x", "node ls --filter x")] == [
        "sl", "--fliter", None,
    ]  # fmt: skip
