"""Find a project's Compose files, directory and variables, as Docker Compose does."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from pyswarm.cli.compose.dot_env import Variables, parse_dot_env_exactly
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.loader.limits import CHARACTERS_MAX
from pyswarm.cli.input_files import read_text
from pyswarm.proto.errors import InvalidArgument

STDIN: Final = "-"

_FILE_NAMES: Final = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
_OVERRIDE_NAMES: Final = (
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
)


class Discovery(NamedTuple):
    """`files` are absolute, or STDIN. `warnings` are about files that are not used."""

    files: tuple[str, ...]
    directory: Path
    environment: Mapping[str, str]
    warnings: tuple[str, ...]


class ProjectFolder:
    """Reads files from a project directory (`ProjectFiles`). Each is read once, because it may be a pipe."""

    def __init__(self, directory: Path, texts: dict[str, str]) -> None:
        """`texts` is the cache, by absolute path."""
        self._directory = directory
        self._texts = texts

    def read(self, path: str) -> str:
        file = STDIN if path == STDIN else self._absolute(path)
        if file not in self._texts:
            self._texts[file] = read_text(file, max_bytes=CHARACTERS_MAX)
        return self._texts[file]

    def is_file(self, path: str) -> bool:
        return _is_file(self._absolute(path))

    def relative(self, path: str) -> str:
        return Path(_relative(self._absolute(path), self._directory)).as_posix()

    def display_name(self, path: str) -> str:
        return "<stdin>" if path == STDIN else _relative(self._absolute(path), Path.cwd())

    def _absolute(self, path: str) -> str:
        path = path.replace("\0", "\\0")  # so that it is reported as missing, instead of raising ValueError
        return os.path.normpath(self._directory / os.path.expanduser(path))


def discover(
    files: Sequence[str], directory: str, env_files: Sequence[str], texts: dict[str, str], warnings: Warnings
) -> Discovery:
    """Resolve `-f`, `--project-directory` and `--env-file`. Raises InvalidArgument, InvalidStackFile.

    `texts` is the cache of `ProjectFolder`.
    """
    folder = ProjectFolder(Path.cwd(), texts)
    if directory and not Path(directory).is_dir():
        raise InvalidArgument(f"{directory} is not a directory", remedy="Check the value of --project-directory.")
    env_files = env_files or list(filter(None, os.environ.get("COMPOSE_ENV_FILES", "").split(",")))
    start = _project_directory(files, directory)
    environment = _with_env_files(dict(os.environ), env_files or _default_env_file(start), folder, warnings)
    if not files and (listed := environment.get("COMPOSE_FILE")):
        files = list(filter(None, listed.split(environment.get("COMPOSE_PATH_SEPARATOR") or os.pathsep)))
    unused: tuple[str, ...] = ()
    if not files:
        files, unused = _default_files(start)
    project_directory = _project_directory(files, directory)
    if not env_files and project_directory != start:
        environment = _with_env_files(environment, _default_env_file(project_directory), folder, warnings)
    paths = tuple(file if file == STDIN else _absolute(file) for file in files)
    return Discovery(paths, project_directory, environment, unused)


def compose_file_above(directory: str) -> str:
    """Return the file that the search would take from a parent, or "" if `directory` has its own or none is found."""
    start = Path(_absolute(directory))
    try:
        (file, *_), _ = _default_files(start)
    except InvalidArgument:
        return ""
    return "" if Path(file).parent == start else file


def has_default_files() -> bool:
    """Whether the search finds a Compose file from the working directory, or the environment names one."""
    environment = _with_env_files(
        dict(os.environ), _default_env_file(Path.cwd()), ProjectFolder(Path.cwd(), {}), Warnings()
    )
    if environment.get("COMPOSE_FILE"):
        return True
    try:
        _default_files(Path.cwd())
    except InvalidArgument:
        return False
    return True


def read_named_file(folder: ProjectFolder, path: str, flag: str) -> str:
    """Read a file that `flag` or its variable names. Raises InvalidArgument."""
    try:
        return folder.read(path)
    except OSError as error:
        message = f"cannot read {folder.display_name(path)}: {error.strerror}"
        raise InvalidArgument(message, remedy=f"Check the file, and the value of {flag}.") from error


def _project_directory(files: Sequence[str], directory: str) -> Path:
    first = next((Path(file).parent for file in files if file != STDIN), Path())
    return Path(_absolute(directory or str(first)))


def _default_env_file(directory: Path) -> list[str]:
    is_disabled = os.environ.get("COMPOSE_DISABLE_ENV_FILE", "").lower() in ("1", "t", "true")
    file = str(directory / ".env")
    return [file] if not is_disabled and _is_file(file) else []


def _with_env_files(
    environment: Mapping[str, str], files: Sequence[str], folder: ProjectFolder, warnings: Warnings
) -> Mapping[str, str]:
    """Later files override earlier ones, and `environment` overrides all."""
    values: dict[str, str] = {}
    for file in files:
        text = read_named_file(folder, file, "--env-file or COMPOSE_ENV_FILES")
        values |= parse_dot_env_exactly(folder.display_name(file), text, Variables(values, environment), warnings)
    return Variables(values, environment)


def _default_files(start: Path) -> tuple[list[str], tuple[str, ...]]:
    """Return the Compose file and its override in `start` or the nearest directory above it, and warnings."""
    for directory in (start, *start.parents):
        groups = [[n for n in names if _is_file(str(directory / n))] for names in (_FILE_NAMES, _OVERRIDE_NAMES)]
        if groups[0]:
            unused = (f"using {names[0]}, not {' or '.join(names[1:])}" for names in groups if len(names) > 1)
            return [str(directory / names[0]) for names in groups if names], tuple(unused)
    raise InvalidArgument(
        f"no Compose file in {start} or a directory above it",
        remedy="Change to the folder with compose.yaml or docker-compose.yml, or name the file with -f FILE.",
    )


def _is_file(path: str) -> bool:
    """A pipe counts: password managers serve `.env` as one. A directory does not: it may be a virtual environment."""
    return os.path.exists(path) and not os.path.isdir(path)


def _absolute(path: str) -> str:
    """Symbolic links are kept: the project is named after the directory that the user wrote."""
    return os.path.normpath(Path(path).absolute())


def _relative(path: str, start: Path) -> str:
    try:
        return os.path.relpath(path, start)
    except ValueError:  # on another drive
        return path
