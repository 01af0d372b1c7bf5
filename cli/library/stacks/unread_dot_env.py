"""Refuse a stack file whose `.env` would change it.

Compose reads that file, and `docker stack deploy` does not. Either guess could give a database the wrong password.
"""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path

from msgspec.structs import replace

from pyswarm.cli.compose import StackFile, parse_dot_env
from pyswarm.cli.compose.dot_env import Variables
from pyswarm.cli.input_files import read_text
from pyswarm.proto.errors import InvalidArgument, Option, Remedy

Parse = Callable[[Mapping[str, str]], StackFile]


def parse_beside_dot_env(parse: Parse, environment: Mapping[str, str], path: Path) -> StackFile:
    """Return the stack without the values in `path`, if they make no difference. Raises InvalidArgument, OSError."""
    if not os.path.exists(path) or path.is_dir():  # a virtual environment may have this name
        return parse(environment)

    recorder = _Recorder(environment)
    outcome = _outcome(parse, recorder)
    values = _values_in(path, environment)
    if values is None and recorder.unset:
        raise _refusal(path, "may set", recorder.unset)

    if values and (names := [name for name in recorder.unset if name in Variables(values)]):
        with_values = _outcome(parse, Variables(values, environment))
        if _comparable(with_values) != _comparable(outcome):
            raise _refusal(path, "sets", names)

    if isinstance(outcome, InvalidArgument):
        raise outcome
    return outcome


class _Recorder(Mapping[str, str]):
    """An environment that notes the names which were looked up in vain."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._environment = environment
        self.unset: dict[str, None] = {}

    def __getitem__(self, name: str) -> str:
        if name not in self._environment and name != "HOME":  # the parser asks for HOME whatever the file has
            self.unset[name] = None
        return self._environment[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._environment)

    def __len__(self) -> int:
        return len(self._environment)


def _outcome(parse: Parse, variables: Mapping[str, str]) -> StackFile | InvalidArgument:
    try:
        return parse(variables)
    except InvalidArgument as error:
        return error


def _comparable(outcome: StackFile | InvalidArgument) -> StackFile | str:
    return replace(outcome, warnings=(), document=None) if isinstance(outcome, StackFile) else outcome.message


def _values_in(path: Path, environment: Mapping[str, str]) -> dict[str, str] | None:
    """Return None if they cannot be known. A pipe that a password manager fills would block, or ask its user."""
    try:
        return parse_dot_env(str(path), read_text(str(path)), environment) if path.is_file() else None
    except (InvalidArgument, OSError):
        return None


def _refusal(path: Path, verb: str, names: Iterable[str]) -> InvalidArgument:
    return InvalidArgument(
        f"{path} {verb} {', '.join(names)}, which the stack file uses, but is not read unless you name it",
        remedy=Remedy(
            "To use its values, add `",
            Option("--env-file", str(path)),
            "`. To deploy without them, add `",
            Option("--env-file", os.devnull),
            "`. A database that exists already keeps the password of its first deploy.",
        ),
    )
