"""Every command's help has an example, and the example is one that the command takes."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest

from pyswarm.cli.examples import EXAMPLES, example_of
from pyswarm.cli.main import cli

GUIDES = Path(__file__).parents[2] / "docs/guides"
FIRST_GUIDES = (GUIDES / "first-cluster.md").read_text() + (GUIDES / "from-docker.md").read_text()
TOUR = "".join(re.findall(r"(?ms)^```(?:sh|console)\n(.*?)^```", FIRST_GUIDES)).replace("$ pyswarm", "pyswarm")
TASK_GUIDES = (
    *("compose", "updates", "secrets", "networks", "https", "placement-and-jobs", "images"),
    *("data", "rehearse-and-restore", "backups", "cluster-volumes"),
    *("nodes", "managers", "monitoring", "on-call", "several-sites", "troubleshooting"),
)


def leaves(group: click.Group, path: str = "") -> Iterator[tuple[str, click.Command]]:
    for name in set(group.list_commands(click.Context(group))) - (set() if path else {"lab", "deploy"}):
        command = group.get_command(click.Context(group), name)
        assert command is not None
        words = f"{path} {name}".strip()
        if isinstance(command, click.Group):
            yield from leaves(command, words)
        else:
            yield words, command


@pytest.mark.long
def test_every_command_has_an_example_and_every_example_a_command() -> None:
    found = dict(leaves(cli))
    assert [words for words in found if not example_of(f"pyswarm {words}")] == []
    assert set(EXAMPLES) - set(found) == set()


def take(line: str) -> str:
    """Have the command line read what a shell would hand it of a line, and return the command's words."""
    typed = line.partition("pyswarm ")[2]
    found = dict(leaves(cli))
    words = next(name for name in sorted(found, key=len, reverse=True) if f"{typed} ".startswith(f"{name} "))
    arguments = shlex.split(re.split(r" [<>|] |\)$", typed)[0].removeprefix(words), comments=True)
    found[words].make_context(words, arguments)
    return words


@pytest.mark.long
@pytest.mark.parametrize("words", EXAMPLES)
def test_each_example_parses(words: str) -> None:
    assert take(EXAMPLES[words]) == words


@pytest.mark.long
def test_the_first_guides_commands_parse() -> None:
    lines = re.findall(r"^(?:openssl .*\| )?pyswarm (?!lab |deploy ).*", TOUR, re.MULTILINE)
    assert len(lines) > 20
    for line in lines:
        take(line)


@pytest.mark.long
@pytest.mark.parametrize("name", TASK_GUIDES)
def test_the_commands_of_a_guide_parse(name: str) -> None:
    guide = (Path(__file__).parents[2] / f"docs/guides/{name}.md").read_text()
    blocks = "".join(re.findall(r"```(?:sh|console)\n(.*?)```", guide, re.DOTALL))
    lines = re.findall(r"^ *(?:\$ |.*\| )?(pyswarm .*)", blocks, re.MULTILINE)
    assert lines
    for line in lines:
        take(re.sub(r"compose -p \S+", "compose", line))


def test_help_ends_with_an_example(pyswarm: Any) -> None:
    assert pyswarm.ok("ps", "--help").endswith("\n\nExample:\n  pyswarm container ls --all\n")
    assert pyswarm.ok("swarm", "init", "--help").endswith("  pyswarm init --advertise-addr 10.0.0.1\n")


def test_help_shows_every_command_that_the_readme_uses(pyswarm: Any) -> None:
    used = set(re.findall(r"^(?:\S+ )?pyswarm ([a-z-]+)", TOUR, re.MULTILINE))
    shown = set(re.findall(r"^  ([a-z-]+) ", text := pyswarm.ok("--help"), re.MULTILINE))
    shown |= {name for names in re.findall(r"Also: (.*?)\n\n", text, re.DOTALL) for name in re.split(r",\s+", names)}
    assert len(used) > 10
    assert used - shown == set()
