"""A command group that imports a command only when it is run, so that the command line starts quickly."""

from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from pyswarm.common.module_table import load_entry

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem


class Lazy(NamedTuple):
    """Where a command lives (`module:attribute`; a leading dot stands for `commands`), and its line in `--help`."""

    target: str
    help: str
    is_hidden: bool = False

    def load(self) -> click.Command:
        command: click.Command = load_entry(self.target, "pyswarm.cli.commands")
        return command


class LazyGroup(click.Group):
    """`alternatives` maps commands that other tools have and this group lacks to a hint on what to use."""

    def __init__(
        self,
        *arguments: Any,
        lazy: Mapping[str, Lazy],
        alternatives: Mapping[str, str] = MappingProxyType({}),
        **options: Any,
    ) -> None:
        super().__init__(*arguments, **options)
        self._lazy = lazy
        self._alternatives = alternatives

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002
        return [*self.commands, *self._lazy]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in self._lazy:
            return self._lazy[cmd_name].load()
        return super().get_command(ctx, cmd_name)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        commands = self.list_commands(ctx)
        if args and not args[0].startswith("-") and args[0] not in commands:
            remedy = self._alternatives.get(args[0]) or _suggestion(ctx.command_path, args[0], commands)
            raise click.UsageError(f"`{ctx.command_path}` has no command {args[0]}\n{remedy}", ctx)
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002
        rows = [(name, lazy.help) for name, lazy in self._lazy.items() if not lazy.is_hidden]
        rows += [(name, command.get_short_help_str(80)) for name, command in self.commands.items()]
        with formatter.section("Commands"):
            formatter.write_dl(rows)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list["CompletionItem"]:
        summaries = {name: click.Command(name, help=lazy.help) for name, lazy in self._lazy.items()}
        return complete_group(ctx, incomplete, {**self.commands, **summaries})


def complete_group(
    ctx: click.Context, incomplete: str, summaries: Mapping[str, click.Command]
) -> list["CompletionItem"]:
    """Complete a group's commands and options. Click itself would import each command to get its help."""
    from click.shell_completion import CompletionItem

    commands = [
        CompletionItem(name, help=summary.get_short_help_str())
        for name, summary in summaries.items()
        if name.startswith(incomplete) and not summary.hidden
    ]
    return commands + click.Command.shell_complete(ctx.command, ctx, incomplete)


def _suggestion(path: str, word: str, commands: Sequence[str]) -> str:
    from difflib import get_close_matches

    matches = get_close_matches(word, commands, n=1)
    return f"Did you mean `{path} {matches[0]}`?" if matches else f"See `{path} --help` for a list of commands."
