"""A loaded Compose project. Each step of `pyswarm up` returns a copy with a changed tree."""

from collections.abc import Mapping

from msgspec import Struct

from pyswarm.cli.compose.document import Table


class Project(Struct, frozen=True):
    """The files of a project as one tree, with variables replaced.

    `default_name` is the name that the project would have without `--name`. `directory` is absolute, and every relative
    path in `tree` starts there, whichever file it was written in. `environment` has the variables of the process and of
    `.env`. `files` are the Compose files that were given or discovered, as messages name them.
    `profiles` are all that the files name, active or not.

    In `tree`, `include`, `extends`, `profiles`, `env_file`, `label_file` and `volumes_from` are resolved and gone, and
    so are list entries that a later one overrides. Each service is a mapping. `inactive_services` are those that no
    active profile selects; they are not in `tree`.
    """

    name: str
    default_name: str
    directory: str
    environment: Mapping[str, str]
    tree: Table
    inactive_services: frozenset[str] = frozenset()
    warnings: tuple[str, ...] = ()
    files: tuple[str, ...] = ()
    read_files: tuple[str, ...] = ()
    """`files`, and then all others that were read for `tree`, such as `.env` and included files."""
    profiles: tuple[str, ...] = ()
    all_services: Table | None = None
    """The services as the files have them, with the inactive ones."""
