"""What `plan_mounts` needs to know about the cluster, and what it returns."""

from enum import StrEnum

from msgspec import Struct

from pyswarm.cli.compose.project.model import Project
from pyswarm.cli.projects.builds import ImageBuild
from pyswarm.proto.model.spec import Mount


class DeployedMounts(Struct, frozen=True):
    """`volumes` are the stack's volumes that exist on a node, also after `down`. `mounts` are the deployed
    services' mounts of named volumes; such a volume may not exist yet.
    """

    volumes: frozenset[str] = frozenset()
    mounts: tuple[Mount, ...] = ()


class MountKind(StrEnum):
    FILES = "files"
    """Project files, shipped in an image."""
    DATA = "data"
    """A local path or an anonymous volume that became a named volume."""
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


class MountPlan(Struct, frozen=True):
    """The rewritten project, with any new warnings, and the images that it now needs.

    The user must confirm `uploads` before `builds` are run.
    """

    project: Project
    builds: tuple[ImageBuild, ...] = ()
    rows: tuple[MountRow, ...] = ()
    uploads: tuple[Upload, ...] = ()
