"""Find and read the files of a Compose project. `cli/compose/project` interprets them."""

import os
import re
from functools import reduce
from pathlib import Path

from msgspec import Struct

from pyswarm.cli.commands.shared import read_text
from pyswarm.cli.compose.dot_env import parse_dot_env
from pyswarm.cli.compose.interpolation import Interpolation
from pyswarm.cli.compose.loader import parse_document
from pyswarm.cli.compose.merge import merge_tables
from pyswarm.cli.compose.parse import StackFile
from pyswarm.cli.compose.project.model import Project
from pyswarm.cli.compose.project.parsing import stack_of_project
from pyswarm.proto.errors import InvalidArgument

_FILE_NAMES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")


class ProjectOptions(Struct, frozen=True):
    """The values of `-f`, `--project-directory`, `--env-file`, `--profile` and `--name`; empty if not given."""

    files: tuple[str, ...] = ()
    directory: str = ""
    env_files: tuple[str, ...] = ()
    profiles: tuple[str, ...] = ()
    name: str = ""


def load_project(options: ProjectOptions) -> Project:
    """Read the project. Raises InvalidStackFile, InvalidArgument, OSError."""
    start = Path(options.directory)
    files = options.files or tuple(str(start / name) for name in _FILE_NAMES if (start / name).is_file())[:1]
    if not files:
        raise InvalidArgument("no Compose file found", remedy="Specify one with -f FILE.")
    directory = Path(options.directory or Path(files[0]).parent).absolute()
    values: dict[str, str] = {}
    for file in options.env_files or [str(path) for path in [directory / ".env"] if path.is_file()]:
        values |= parse_dot_env(file, read_text(file), {**values, **os.environ})
    environment = {**values, **os.environ}
    interpolation = Interpolation(environment)
    documents = [parse_document(read_text(file), file) for file in files]
    tree = interpolation.tree(reduce(merge_tables, documents))
    assert isinstance(tree, type(documents[0]))
    default_name = re.sub(r"[^a-z0-9_-]", "", directory.name.lower())
    return Project(options.name or default_name, default_name, str(directory), environment, tree, files=files)


def parse_project(project: Project) -> StackFile:
    """Return the project's stack, with Compose's defaults. Its `warnings` include the project's.

    Raises InvalidStackFile.
    """
    return stack_of_project(project, lambda file: read_text(str(Path(project.directory, file))))
