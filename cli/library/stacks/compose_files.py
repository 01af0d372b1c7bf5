"""Read Compose files and the files that they reference. inputs.py also reads manifests."""

import os
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from pathlib import Path

from pyswarm.cli import notices
from pyswarm.cli.compose import StackData, StackFile, parse_dot_env, parse_stack
from pyswarm.cli.compose.dot_env import Variables
from pyswarm.cli.compose.loader.limits import CHARACTERS_MAX
from pyswarm.cli.input_files import read_bytes, read_text
from pyswarm.cli.library.stacks.unread_dot_env import parse_beside_dot_env
from pyswarm.common.validation.secrets_configs import CONFIG_BYTES_MAX
from pyswarm.proto.errors import InvalidArgument, InvalidStackFile
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec


def environment_with(env_files: Sequence[str]) -> Mapping[str, str]:
    """Return the variables for interpolation. Later files override earlier ones, and the environment overrides all.

    Raises InvalidStackFile, OSError.
    """
    values: dict[str, str] = {}
    for name, text in read_named_texts(env_files):
        values |= parse_dot_env(name, text, Variables(values, os.environ))
    return Variables(values, os.environ)


def parse_texts(
    texts: Sequence[tuple[str, str]],
    files: Sequence[str],
    name: str,
    environment: Mapping[str, str],
    *,
    has_env_files: bool,
) -> StackFile:
    """Parse what `read_named_texts` has read, and warn about it. Raises InvalidStackFile, InvalidArgument, OSError."""
    directory, read_text = _base_directory(files), cache(relative_reader(files))

    def parse(variables: Mapping[str, str]) -> StackFile:
        folder = str(directory.absolute())
        return parse_stack(texts, stack=name, environment=variables, read_text=read_text, folder=folder)

    # With `--env-file`, Docker Compose does not read `.env` either.
    parsed = parse(environment) if has_env_files else parse_beside_dot_env(parse, environment, directory / ".env")
    notices.warn_each(parsed.warnings)
    return parsed


def relative_reader(files: Sequence[str]) -> Callable[[str], str]:
    """Return a function that reads the files that the Compose files reference."""
    directory = _base_directory(files)
    return lambda file: read_text(str(directory / Path(file).expanduser()))


def read_named_texts(files: Sequence[str]) -> list[tuple[str, str]]:
    """Read the files as (name, text). Standard input can be read only once. Raises InvalidStackFile, OSError."""
    return [_read_named_text(file) for file in files]


def secrets_and_configs_of(parsed: StackFile, files: Sequence[str]) -> tuple[list[SecretSpec], list[ConfigSpec]]:
    """Return the secrets and configs that the files define. Raises InvalidStackFile."""
    secrets = [SecretSpec(d.name, d.labels, _content(d, files), d.template_driver) for d in parsed.secrets]
    configs = [ConfigSpec(d.name, d.labels, _content(d, files), d.template_driver) for d in parsed.configs]
    return secrets, configs


def _read_named_text(file: str) -> tuple[str, str]:
    """Return (name, text). Raises InvalidStackFile for a file that is not text, and OSError if it is missing."""
    try:
        return "<stdin>" if file == "-" else file, read_text(file, max_bytes=CHARACTERS_MAX)
    except InvalidArgument as error:
        raise InvalidStackFile(error.message, remedy=error.remedy) from error


def _base_directory(files: Sequence[str]) -> Path:
    """Return the base directory for relative paths in the Compose files: that of the first file."""
    return Path.cwd() if files[0] == "-" else Path(files[0]).parent


def _content(data: StackData, files: Sequence[str]) -> bytes:
    """Return the content of a stack's secret or config. A relative path is resolved from the first Compose file.

    Raises InvalidStackFile with the location in the Compose file.
    """
    if data.content is not None:
        return data.content
    path = _base_directory(files) / Path(data.file).expanduser()
    try:
        return read_bytes(str(path), max_bytes=CONFIG_BYTES_MAX)
    except InvalidArgument as error:
        raise InvalidStackFile(f"{data.place}: {error.message}", remedy=error.remedy) from error
    except OSError as error:
        raise InvalidStackFile(
            f"{data.place}: cannot read {path}: {error.strerror}",
            remedy="Paths are relative to the stack file's directory.",
        ) from error
