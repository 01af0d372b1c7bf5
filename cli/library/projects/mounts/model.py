"""What `plan_mounts` returns."""

from collections.abc import Mapping
from enum import StrEnum

from msgspec import Struct

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.library.projects.building.builds import ImageBuild


class MountKind(StrEnum):
    FILES = "files"
    """Project files, shipped in an image."""
    DATA = "data"
    """A local path or an anonymous volume that became a named volume."""
    MERGE = "merge"
    """A local path that became a named volume, in which each deploy brings the project's files up to date."""
    HOST = "host"
    """A bind mount of the node."""
    VOLUME = "volume"
    """A volume that the file declares."""
    TEMPORARY = "temporary"
    """An anonymous volume that is filled from the image for each task."""


class MountRow(Struct, frozen=True):
    """One mount in the plan. `service` is its key in the file, and `source` is "" for an anonymous volume.

    `name` is the volume or image that provides it. `reason` explains `kind` in a few words.
    """

    service: str
    source: str
    target: str
    kind: MountKind
    reason: str
    name: str = ""
    read_only: bool = False


class Upload(Struct, frozen=True):
    """Local data that git does not track, and that would become the first content of a new volume."""

    source: str
    volume: str
    file_count: int
    size_bytes: int
    paths: tuple[str, ...]


class Merge(Struct, frozen=True):
    """The image with the files of the local path `source`."""

    source: str
    image: str


class MountPlan(Struct, frozen=True):
    """The rewritten project, with any new warnings, and the images that it now needs.

    The user must confirm `uploads` before `builds` are run. `merges` are by volume and subpath.
    """

    project: Project
    builds: tuple[ImageBuild, ...] = ()
    rows: tuple[MountRow, ...] = ()
    uploads: tuple[Upload, ...] = ()
    merges: Mapping[tuple[str, str], Merge] = {}
