"""Every command follows docs/reference/command-conventions.md. The rules walk the command tree, new commands too."""

import inspect
import re
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

import click
import pytest
from lib.source_checks.source import product_files

from pyswarm.cli.commands import confirmation, following
from pyswarm.cli.failure import explain
from pyswarm.cli.lazy_group import ListedGroup
from pyswarm.cli.main import cli
from pyswarm.cli.suggestions import is_destructive, suggest

DELETES_WITHOUT_ASKING = {
    "as in Docker": "config rm, container rm, context rm, image rm, network rm, node rm, secret rm, service rm, "
    "stack rm",
    "keeps the data": "notify rm, user rm, volume forget, volume target rm",
    "names the data and refuses, unless it has --force": "lab rm",
}
NEVER_ASKS = {"deploy cost", "deploy exec", "deploy logs", "deploy ls", "deploy start", "deploy status"}
"""They open a deployment, which can ask, but run no step that does."""
MUST_WAIT = {"compose restart", "compose run", "stack wait"}
"""The wait is all that they do, or their next step depends on it, so it cannot be skipped."""


def walk(command: click.Command, words: tuple[str, ...] = ()) -> Iterator[tuple[str, click.Command]]:
    yield " ".join(words), command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for word in command.list_commands(context):
            subcommand = command.get_command(context, word)
            assert subcommand is not None
            yield from walk(subcommand, (*words, word))


@pytest.fixture(scope="module")
def tree() -> dict[str, click.Command]:
    return dict(walk(cli))


@pytest.fixture(scope="module")
def commands(tree: dict[str, click.Command]) -> dict[str, click.Command]:
    """The tree's leaves. An alias is left out in favour of the name that has the most words, and then `rm`."""
    paths = sorted(tree, key=lambda path: (path.count(" "), path.endswith(" rm"), not path.endswith(" up")))
    by_command = {tree[path]: path for path in paths if not isinstance(tree[path], click.Group)}
    return {path: command for command, path in by_command.items()}


def options_of(command: click.Command) -> dict[str, click.Option]:
    options = (each for each in command.params if isinstance(each, click.Option) and not each.hidden)
    return {name: option for option in options for name in (*option.opts, *option.secondary_opts)}


def names_in(code: CodeType) -> set[str]:
    nested = (names_in(each) for each in code.co_consts if isinstance(each, CodeType))
    return set(code.co_names).union(*nested)


@cache
def functions_named_by(function: FunctionType) -> set[FunctionType]:
    names = names_in(function.__code__)
    values = [function.__globals__.get(name) for name in names]
    values += [vars(module).get(name) for module in values if isinstance(module, ModuleType) for name in names]
    functions = (inspect.unwrap(value) for value in values if isinstance(value, FunctionType))
    return {each for each in functions if isinstance(each, FunctionType) and "command" in each.__module__} | {
        value for value in values if isinstance(value, FunctionType) and value.__module__.startswith("pyswarm.deploy.")
    }


def may_call(command: click.Command, *targets: Callable[..., Any]) -> bool:
    """Whether the command's code leads to a target through functions of command modules. Methods are not followed."""
    assert command.callback is not None
    pending = [inspect.unwrap(command.callback)]
    reached = set(pending)
    while pending:
        new = functions_named_by(pending.pop()) - reached
        reached |= new
        pending += new
    return any(inspect.unwrap(target) in reached for target in targets)


def test_only_one_module_asks_yes_or_no() -> None:
    files = (file for file in product_files() if file.parts[0] in ("cli", "deploy"))
    pattern = re.compile(r"click\.confirm|confirmation_option|\[y/n\]", re.IGNORECASE)
    assert [file for file in files if pattern.search(file.read_text())] == [Path("cli/commands/confirmation.py")]


def test_yes_answers_every_command_that_asks(commands: dict[str, click.Command]) -> None:
    asking = {path for path, command in commands.items() if may_call(command, confirmation.read_answer)}
    answerable = {path for path, command in commands.items() if {"-y", "--yes"} <= options_of(command).keys()}
    assert len(answerable) > 25
    assert asking - NEVER_ASKS == answerable


def test_a_command_that_deletes_asks_or_has_a_reason_not_to(commands: dict[str, click.Command]) -> None:
    deleting = {
        path
        for path, command in commands.items()
        if re.match(r"[^.]*\b(remove|delete|discard|erase|purge|destroy)\b", command.help or "", re.IGNORECASE)
    }
    silent = {path for path in deleting if not may_call(commands[path], confirmation.read_answer)}
    assert silent == set(", ".join(DELETES_WITHOUT_ASKING.values()).split(", "))


def test_a_short_option_has_one_meaning_or_dockers(commands: dict[str, click.Command]) -> None:
    meanings = {"-y": {"--yes"}, "-d": {"--detach", "--driver"}, "-f": {"--force", "--file", "--filter", "--follow"}}
    meanings["-f"].add("--format")
    for path, command in commands.items():
        options = options_of(command)
        for short in meanings.keys() & options.keys():
            assert meanings[short] & set(options[short].opts), (path, short)


def test_a_command_that_waits_takes_the_wait_options(commands: dict[str, click.Command]) -> None:
    waiting = {
        path
        for path, command in commands.items()
        if may_call(command, following.run_and_follow, following.wait_limit) or "--no-wait" in options_of(command)
    }
    assert len(waiting) > 25
    wait_options = {"-d", "--detach", "--wait", "--no-wait", "--wait-timeout"}
    assert {path for path in waiting if not wait_options <= options_of(commands[path]).keys()} == MUST_WAIT


def test_every_timeout_takes_seconds_and_durations(commands: dict[str, click.Command]) -> None:
    timeouts = [
        (path, option)
        for path, command in commands.items()
        for name, option in options_of(command).items()
        if name.endswith(("timeout", "-wait")) and not option.is_flag
    ]
    assert len(timeouts) > 50
    for path, option in timeouts:
        assert [option.type(text) for text in ("90", "90s", "1m30s", "1.5m")] == [90] * 4, (path, option.name)
        assert option.type("0.5") in (0.5, 1), (path, option.name)
        for text in ("", "soon", "nan", "inf", "-2", "-2s", "1e30s"):
            with pytest.raises(click.BadParameter):
                option.type(text)


def test_a_command_that_has_a_plan_takes_dry_run(tree: dict[str, click.Command]) -> None:
    carried_out_by = {"stack plan": "stack deploy", "migrate plan": "migrate switch"}
    assert {path for path in tree if path.endswith("plan")} == carried_out_by.keys()
    for path in carried_out_by.values():
        assert "--dry-run" in options_of(tree[path])

    other_spellings = {"--plan", "--preview", "--dryrun", "--simulate", "--noop", "--what-if"}
    assert [path for path, command in tree.items() if other_spellings & options_of(command).keys()] == []


def test_suggestions_recognize_whatever_is_described_as_deleting(commands: dict[str, click.Command]) -> None:
    described = [(path.split()[-1], command.help) for path, command in commands.items()]
    described += [
        (option.opts[-1], option.help) for command in commands.values() for option in options_of(command).values()
    ]
    pattern = re.compile(r"(Also )?(remove|delete|discard|erase|purge|destroy|kill|forget)\b", re.IGNORECASE)
    unrecognized = {name for name, text in described if pattern.match(text or "") and not is_destructive(name)}
    assert unrecognized == {"--cluster", "--safe", "--no-quota", "--no-window"}, "these delete no data"


@pytest.mark.parametrize("typed", ["--dry-run", "--no-prune", "--no-force", "--keep-volumes", "--format"])
def test_a_harmless_option_never_leads_to_a_destructive_one(commands: dict[str, click.Command], typed: str) -> None:
    for path, command in commands.items():
        options = options_of(command)
        error = click.NoSuchOption(typed, possibilities=list(options), ctx=click.Context(command))
        suggested = re.findall(r"--[\w-]+", explain(error)[0])
        assert [name for name in suggested if is_destructive(name)] == [], path


def test_a_harmless_command_never_leads_to_a_destructive_one(tree: dict[str, click.Command]) -> None:
    harmless = {path.split()[-1] for path in tree if path and not is_destructive(path.split()[-1])}
    for path, group in tree.items():
        if isinstance(group, ListedGroup):
            names = group.summaries()
            assert [word for word in harmless if is_destructive(suggest(word, names))] == [], path


@pytest.mark.parametrize(
    ("line", "suggestion"),
    [
        ("stack deploy --prun", "'--prune'"),
        ("stack deploy --dryrun", "'--dry-run'"),
        ("stack plan --dry-run", ""),
        ("stack deploy --no-prune", ""),
        ("down --keep-volumes", ""),
        ("volume purne", "`pyswarm volume prune`"),
        ("volume nprotect", "`pyswarm volume protect`"),
        ("image run", ""),
        ("lab top", ""),
    ],
)
def test_a_typo_is_corrected_but_nothing_destructive_is_guessed(pyswarm: Any, line: str, suggestion: str) -> None:
    result = pyswarm.run(*line.split())
    assert result.status != 0
    assert "".join(re.findall(r"Did you mean (.*)\?", result.err)) == suggestion


@pytest.mark.parametrize(
    ("flags", "detach"),
    [("", False), ("--wait", False), ("--detach=false", False), ("-d", True), ("--no-wait", True), ("--wait=0", True)],
)
def test_the_wait_options_are_spellings_of_one_switch(tree: dict[str, click.Command], flags: str, detach: bool) -> None:
    assert tree["service scale"].make_context("scale", [*flags.split(), "web=1"]).params["detach"] is detach
