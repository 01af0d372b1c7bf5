"""Describe command-line options as data: one row gives an option's names, type, help, and the field that it sets."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

import click
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.command_classes import Decorator, all_of, option_group
from pyswarm.cli.flags.merge import Flags

S = TypeVar("S", bound=Struct)


class Option(NamedTuple):
    """One command-line option. `names` lists its spellings, such as "-m --memory" or "--init/--no-init".

    `value` is a Click type, or a metavar that ends in "..." if the option can be repeated, or "" for a boolean flag.
    `field` receives the result of `convert`: a record's field for services, a path in Docker's request body for `run`.
    """

    names: str
    value: click.ParamType | str  # type: ignore[type-arg, unused-ignore]
    help: str
    field: str = ""
    convert: Callable[[Any], object] = lambda value: value

    @property
    def key(self) -> str:
        return self.names.split()[-1].partition("/")[0].removeprefix("--").replace("-", "_")


OptionGroups = Mapping[str, Sequence[Option | Decorator]]
"""Rows, or Click's own decorators, by the title under which `--help` shows them."""


def with_options(options: Sequence[Option | Decorator]) -> Decorator:
    return all_of(*(_click_option(option) if isinstance(option, Option) else option for option in options))


def with_option_groups(groups: OptionGroups) -> Decorator:
    return all_of(*(with_options([option_group(title), *options]) for title, options in groups.items()))


def list_options(lists: Iterable[tuple[str, str, str, str]], *, is_update: bool) -> Iterator[Option]:
    """Yield `--NAME`, or `--NAME-add` and `--NAME-rm`, for each (name, syntax of an item, noun, syntax of its key)."""
    for name, item, noun, key in lists:
        if is_update:
            yield Option(f"--{name}-add", f"{item}...", f"Add or update a {noun}")
            yield Option(f"--{name}-rm", f"{key}...", f"Remove a {noun}")
        else:
            yield Option(f"--{name}", f"{item}...", f"Add a {noun}")


def given_fields(options: Iterable[Option], flags: Flags) -> dict[str, Any]:
    """Return the values of the options that have a `field` and were given. Raises InvalidArgument."""
    given = (option for option in options if option.field and flags.get(option.key) is not None)
    return {option.field: option.convert(flags[option.key]) for option in given}


def with_flags(record: S, options: Iterable[Option], flags: Flags) -> S:
    return replace(record, **given_fields(options, flags))


def _click_option(option: Option) -> Decorator:
    names, value = (*option.names.split(), option.key), option.value
    if not isinstance(value, str):
        return click.option(*names, type=value, help=option.help)
    if "/" in option.names:
        return click.option(*names, default=None, help=option.help)
    if not value:
        return click.option(*names, is_flag=True, help=option.help)
    return click.option(*names, multiple=value.endswith("..."), metavar=value.removesuffix("..."), help=option.help)
