"""Read what the local sources of a project's mounts contain."""

from msgspec import Struct

from pyswarm.cli.compose.project.model import Project


class Sources(Struct, frozen=True):
    pass


def inspect_sources(project: Project) -> Sources:
    return Sources()
