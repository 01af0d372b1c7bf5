"""Click command and group classes that accept Docker's option syntax: `--detach=false`, and `-c=FILE` for `-c FILE`.

Click's boolean flags take no value, and an optional value would swallow the next argument, so the arguments are
rewritten before Click parses them.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any

import click

from pyswarm.cli.lazy_group import LazyGroup

COMMON_OPTIONS = "Common options"
OTHER_OPTIONS = "Other options"
_VALUES = {"true": True, "t": True, "1": True, "false": False, "f": False, "0": False}
_ALIASES = {"list": "ls", "remove": "rm"}

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]


class Command(click.Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        parameters = (each for each in self.get_params(ctx) if isinstance(each, click.Option))
        options = {name: option for option in parameters for name in (*option.opts, *option.secondary_opts)}
        return super().parse_args(ctx, list(_normalize(args, options, is_mixed=ctx.allow_interspersed_args)))

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title, rows in option_groups(ctx).items():
            with formatter.section(title):
                formatter.write_dl(rows)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        from pyswarm.cli.examples import example_of  # only `--help` needs the table

        super().format_epilog(ctx, formatter)
        if example := example_of(ctx.command_path):
            with formatter.section("Example"):
                # Not wrapped, so that it can be copied.
                formatter.write(f"{'':>{formatter.current_indent}}{example}\n")


class CommandGroup(LazyGroup):
    """A group of `Command`s, for example `service`. `list` and `remove` are aliases of `ls` and `rm`."""

    command_class = Command

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, cmd_name if cmd_name in self.commands else _ALIASES.get(cmd_name, ""))


def option_group(title: str) -> Decorator:
    """In a `Command`'s help, show the options from this decorator down to the next `option_group` under `title`."""

    def decorate(command: Any) -> Any:
        # Decorators apply from the bottom up, so the options of later groups already have their titles.
        for parameter in command.__click_params__:
            vars(parameter).setdefault("group_title", title)
        return command

    return decorate


def option_groups(ctx: click.Context) -> dict[str, list[tuple[str, str]]]:
    """Return the rows of a command's visible options by the title of their group."""
    groups: dict[str, list[tuple[str, str]]] = {}
    for option in ctx.command.get_params(ctx):
        if isinstance(option, click.Option) and (row := option.get_help_record(ctx)):
            untitled = OTHER_OPTIONS if groups.keys() - {"Options"} else "Options"
            groups.setdefault(getattr(option, "group_title", untitled), []).append(row)
    return groups


def without_separator(ctx: click.Context, param: click.Parameter, words: tuple[str, ...]) -> tuple[str, ...]:
    """A Click callback that strips the `--` from `exec TARGET -- COMMAND`, which kubectl users write.

    Click leaves it in, because it stops parsing at the target. `run` does not use this callback: there, a `--` after
    the image is an argument of the entrypoint.
    """
    if ctx.resilient_parsing or not words:
        return words
    if words == ("--",):
        raise click.MissingParameter(ctx=ctx, param=param)
    if words[0] != "--" and words[0].startswith("-"):
        raise click.UsageError(f"Options come first: put {words[0]} before the name.", ctx)
    return words[1:] if words[0] == "--" else words


def _normalize(words: Sequence[str], options: dict[str, click.Option], *, is_mixed: bool) -> Iterator[str]:
    """Yield the arguments with options in Click's syntax. Option values and unknown arguments are left unchanged."""
    rest = iter(words)
    for word in rest:
        if word == "--" or (not is_mixed and not word.startswith("-")):
            yield word
            break
        name, equals, value = word.partition("=")
        option = options.get(name)
        if option is not None and option.is_flag and equals and value.lower() in _VALUES:
            yield from _boolean_flag(name, option, is_on=_VALUES[value.lower()])
            continue
        value_start = _short_option_value_index(word, options)
        if value_start and word[value_start : value_start + 1] == "=" and len(word) > value_start + 1:
            yield word[:value_start] + word[value_start + 1 :]
            continue
        yield word
        if value_start == len(word) or (option is not None and not option.is_flag and not equals):
            yield from islice(rest, 1)
    yield from rest


def _boolean_flag(name: str, option: click.Option, *, is_on: bool) -> Sequence[str]:
    """Return the arguments that set a boolean flag. A flag without a negative form is turned off by omitting it."""
    opposites = option.opts if name in option.secondary_opts else option.secondary_opts
    return (name,) if is_on else opposites[:1]


def _short_option_value_index(word: str, options: dict[str, click.Option]) -> int:
    """Return the index at which a short option's value starts, as in `-nx` and `-qnx`; 0 if no option takes a value.

    If the index is the end of `word`, the value is the next argument.
    """
    if word.startswith("-") and not word.startswith("--"):
        for position, letter in enumerate(word[1:], start=2):
            option = options.get(f"-{letter}")
            if option is None:
                return 0
            if not option.is_flag:
                return position
    return 0


def all_of(*options: Decorator) -> Decorator:
    """Combine options into one decorator, which keeps their order."""

    def decorate(command: Callable[..., Any]) -> Callable[..., Any]:
        # Click lists options in the order of decorators from top to bottom, which is the reverse of application.
        for option in reversed(options):
            command = option(command)
        return command

    return decorate
