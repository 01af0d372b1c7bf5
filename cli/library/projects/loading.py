"""Load a Compose project, and parse it into a stack. Reads the files, which `cli/compose/conventions` interprets."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.conventions.composition import ComposeFile, compose_files, parse_file
from pyswarm.cli.compose.conventions.env_files import with_files_inlined
from pyswarm.cli.compose.conventions.merging import without_duplicates
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.names import NAME_VARIABLE, project_names
from pyswarm.cli.compose.conventions.parsing import stack_of_project
from pyswarm.cli.compose.conventions.profiles import with_profiles
from pyswarm.cli.compose.conventions.sources import Sources
from pyswarm.cli.compose.conventions.volumes_from import with_volumes_from
from pyswarm.cli.compose.dot_env import Variables
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.parse import StackFile
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.secrets_configs import StackData
from pyswarm.cli.compose.trees import services_of
from pyswarm.cli.library.projects.discovery import STDIN, Discovery, ProjectFolder, discover, read_named_file
from pyswarm.proto.model.spec import ServiceSpec


class ProjectOptions(Struct, frozen=True):
    """The values of `-f`, `--project-directory`, `--env-file`, `--profile` and `--name`; empty if not given.

    `services` are those that the command names. Their profiles are activated. `stdin_text` replaces standard input.
    """

    files: tuple[str, ...] = ()
    directory: str = ""
    env_files: tuple[str, ...] = ()
    profiles: tuple[str, ...] = ()
    name: str = ""
    services: tuple[str, ...] = ()
    stdin_text: str | None = None


class _NamedProject(NamedTuple):
    """A project whose own files are parsed, but not yet interpolated."""

    name: str
    default_name: str
    discovery: Discovery
    files: list[ComposeFile]
    sources: Sources
    texts: Mapping[str, str]
    """The files that have been read so far, by absolute path."""


def load_project(options: ProjectOptions) -> Project:
    """Read the project. Raises InvalidStackFile, InvalidArgument."""
    name, default_name, discovery, files, sources, texts = _named_project(options)
    environment = Variables(discovery.environment, {NAME_VARIABLE: name})
    tree = without_duplicates(compose_files(files, environment, sources))
    profiles = {profile for service in services_of(tree).values() for profile in service.texts("profiles")}
    all_services = Section(tree, "").section("services").table
    # Profiles come first, because the env files of an inactive service need not exist.
    tree, inactive = with_profiles(tree, options.profiles or _listed_profiles(environment), options.services)
    tree = with_volumes_from(with_files_inlined(tree, environment, sources), sources)
    return Project(
        name,
        default_name,
        str(discovery.directory),
        environment,
        tree,
        inactive,
        (*discovery.warnings, *sources.warnings.lines()),
        tuple(map(sources.files.display_name, discovery.files)),
        tuple(dict.fromkeys(map(sources.files.display_name, (*discovery.files, *texts)))),
        profiles=tuple(sorted(profiles)),
        all_services=all_services,
    )


def load_project_name(options: ProjectOptions) -> str:
    """Return the name alone, which needs neither required variables nor env files. Raises like `load_project`."""
    return _named_project(options).name


def parse_project(project: Project, deployed: Mapping[str, ServiceSpec] | None = None) -> StackFile:
    """Return the project's stack, with Compose's defaults. `deployed` has its services by name.

    Its `warnings` include the project's, and the files of its secrets and configs are absolute.
    Raises InvalidStackFile.
    """
    directory = Path(project.directory)
    stack = stack_of_project(project, ProjectFolder(directory, {}).read, deployed or {})

    def absolute(data: StackData) -> StackData:
        return replace(data, file=str(directory / os.path.expanduser(data.file))) if data.file else data

    return replace(stack, secrets=tuple(map(absolute, stack.secrets)), configs=tuple(map(absolute, stack.configs)))


def _named_project(options: ProjectOptions) -> _NamedProject:
    texts = {} if options.stdin_text is None else {STDIN: options.stdin_text}
    warnings = Warnings()
    discovery = discover(options.files, options.directory, options.env_files, texts, warnings)
    folder = ProjectFolder(discovery.directory, texts)
    files = [
        parse_file(
            folder.relative(path), folder.display_name(path), read_named_file(folder, path, "-f or COMPOSE_FILE")
        )
        for path in discovery.files
    ]
    trees = (document.tree for file in files for document in file.documents)
    name, default_name = project_names(options.name, trees, discovery.environment, discovery.directory.name)
    return _NamedProject(name, default_name, discovery, files, Sources(folder, warnings), texts)


def _listed_profiles(environment: Mapping[str, str]) -> list[str]:
    return [profile.strip() for profile in environment.get("COMPOSE_PROFILES", "").split(",")]
