"""`--help` can be learned: few headings, whole summaries, and the options of long commands in groups."""

import re
from collections.abc import Iterator
from typing import Any

import click
import pytest

from pyswarm.cli.main import cli

UNGROUPED_OPTIONS_MAX = 15


def contexts(command: click.Command, name: str, parent: click.Context | None = None) -> Iterator[click.Context]:
    # Click leaves two columns of an 80-column terminal free.
    context = click.Context(command, parent, name, **command.context_settings | {"terminal_width": 78})
    yield context
    if isinstance(command, click.Group):
        for word in command.list_commands(context):
            subcommand = command.get_command(context, word)
            assert subcommand is not None
            yield from contexts(subcommand, word, context)


@pytest.fixture(scope="module")
def commands() -> list[click.Context]:
    return list(contexts(cli, "pyswarm"))


@pytest.fixture(scope="module")
def groups(commands: list[click.Context]) -> list[Any]:
    return [context for context in commands if isinstance(context.command, click.Group)]


def sections(context: click.Context) -> dict[str, str]:
    """Return the text under each heading of the printed help."""
    return dict(re.findall(r"^(\S.*):\n((?:  .*\n)+)", context.get_help() + "\n", re.MULTILINE))


def command_lists(context: click.Context) -> list[str]:
    return [text for title, text in sections(context).items() if title not in ("Options", "Example")]


def test_top_level_help_is_short_and_leads_from_everyday_commands_to_next_steps(groups: list[Any]) -> None:
    root = groups[0]
    assert len(sections(root)) <= 6
    first = re.findall(r"^  (\S+)", command_lists(root)[0], re.MULTILINE)
    assert {"up", "down", "ps", "logs", "why", "init", "join"} <= set(first)
    lines = root.get_help().splitlines()
    assert len(lines) <= 66
    assert max(map(len, lines)) <= 80
    assert "`pyswarm COMMAND --help`" in lines[-1]


def test_every_command_is_under_exactly_one_heading(groups: list[Any]) -> None:
    for context in groups:
        listed = []
        for text in command_lists(context):
            rows, _, more = text.partition("  Also: ")
            listed += re.findall(r"^  (\S+)", rows, re.MULTILINE) + more.replace(",", " ").split()
        group = context.command
        visible = [name for name in group.list_commands(context) if not group.get_command(context, name).hidden]
        assert sorted(listed) == sorted(visible), context.command_path


def test_every_summary_is_whole_and_fits_on_one_line_of_80_columns(groups: list[Any]) -> None:
    rows = [
        (context.command_path, row)
        for context in groups
        for text in command_lists(context)
        for row in text.partition("  Also: ")[0].splitlines()
    ]
    assert len(rows) > 200
    assert [(path, row) for path, row in rows if row.endswith("...") or not re.match(r"  \S+  +[A-Z]", row)] == []


def test_completion_shows_whole_summaries(groups: list[Any]) -> None:
    items = [item for context in groups for item in context.command.shell_complete(context, "")]
    assert len(items) > 200
    assert [item.value for item in items if not item.help or item.help.endswith("...")] == []


@pytest.mark.long
def test_every_option_of_a_long_command_is_in_a_named_group(commands: list[click.Context]) -> None:
    checked = set()
    for context in commands:
        options = [each for each in context.command.params if isinstance(each, click.Option) and not each.hidden]
        if len(options) <= UNGROUPED_OPTIONS_MAX:
            continue
        checked.add(context.command_path)
        assert [option.name for option in options if not hasattr(option, "group_title")] == [], context.command_path
        shown = {title: re.findall(r"^  (-[\w-]+)", text, re.MULTILINE) for title, text in sections(context).items()}
        assert "Options" not in shown
        assert sum(map(len, shown.values())) == len(options) + 1, "each option once, and --help"
        assert max(map(len, shown.values())) <= 25, context.command_path
    assert {"pyswarm service update", "pyswarm run", "pyswarm up", "pyswarm deploy up aws"} <= checked


@pytest.mark.parametrize(
    ("words", "options"),
    [
        ("service create", "--name --publish --env --replicas"),
        ("service update", "--image --force --env-add --replicas"),
        ("run", "--detach --name --publish --volume --rm --restart"),
        ("build", "--tag --file"),
    ],
)
def test_the_most_used_options_come_first(commands: list[click.Context], words: str, options: str) -> None:
    context = next(context for context in commands if context.command_path == f"pyswarm {words}")
    assert set(options.split()) <= set(next(iter(sections(context).values())).split())
