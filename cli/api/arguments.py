"""Types and checks for the arguments of the client's methods, and their names in remedies."""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final

from pyswarm.proto.errors import Option, SwarmError

FilePath = str | os.PathLike[str]

_LIST_ARGUMENTS: Final = {"--profile": "profiles", "--env-file": "env_files", "--allow": "allow", "--skip": "skip"}
_SWITCHES: Final = ("--force", "--recursive", "--rehearse", "--remove-orphans", "--take-over")


@contextmanager
def naming_arguments() -> Iterator[None]:
    """Word the options in the remedy of an error that leaves the block as arguments."""
    try:
        yield
    except SwarmError as error:
        error.remedy = "".join(_argument(part) if isinstance(part, Option) else part for part in error.remedy_parts)
        raise


def _argument(option: Option) -> str:
    if option.flag == "--dry-run":
        return "plan()"
    if option.flag == "--wait-timeout":  # no other method has such an argument
        return f"up(timeout={option.value})" if option.value else "the timeout of up()"
    if option.flag == "--no-wait":
        return "wait=False"
    if option.flag == "--yes":  # the only question that the managers enforce
        return "overwrite_hand_changes=True"
    if name := _LIST_ARGUMENTS.get(option.flag):
        return f'{name}=["{option.value}"]' if option.value else name

    name = option.flag.removeprefix("--").replace("-", "_")
    if option.flag in _SWITCHES:
        return f"{name}=True"
    return f'{name}="{option.value}"' if option.value else name


def require_paths(values: Sequence[FilePath], example: str) -> tuple[str, ...]:
    if isinstance(values, str | os.PathLike):
        raise TypeError(f"expected a list, not {type(values).__name__}: write {example}")
    return tuple(os.fspath(path) for path in values)


def require_strings(values: Sequence[object], example: str) -> None:
    """Type checkers accept a str as a sequence of strings. The message omits the values, which may be secret."""
    if isinstance(values, str):
        raise TypeError(f"expected a list, not str: write {example}")
    for value in values:
        if not isinstance(value, str):
            raise TypeError(f"expected str, not {type(value).__name__}: write {example}")


def string_mapping(values: Mapping[str, str] | None, example: str) -> dict[str, str]:
    """Return a checked copy. Protobuf's own error names neither the argument nor the type that it expects."""
    if not isinstance(values, Mapping | None):
        raise TypeError(f"expected a dict, not {type(values).__name__}: write {example}")
    copy = dict(values or {})
    require_strings([*copy, *copy.values()], example)
    return copy


def require_booleans(**options: bool | None) -> None:
    """For options that discard something: the string "false", as from an environment variable, would count as true."""
    for name, value in options.items():
        if not isinstance(value, bool | None):
            raise TypeError(f"{name} must be True or False, not {type(value).__name__}")
