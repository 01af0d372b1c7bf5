"""Run the passes that turn a loaded Compose project into a stack and the images that it needs."""

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.parse import StackFile
from pyswarm.cli.compose.project.model import Project
from pyswarm.cli.compose.project.networking import with_compose_networking
from pyswarm.cli.projects.builds import ImageBuild, with_builds
from pyswarm.cli.projects.external_volumes import with_volume_labels
from pyswarm.cli.projects.loading import parse_project
from pyswarm.cli.projects.mounts import DeployedMounts, MountPlan, inspect_sources, plan_mounts
from pyswarm.cli.projects.selection import with_shared_seeds


class Translation(Struct, frozen=True):
    """`project` is the result of all passes. In `stack`, the images of `builds` and `mounts.builds` are bare names."""

    project: Project
    stack: StackFile
    builds: tuple[ImageBuild, ...]
    mounts: MountPlan


def translate_project(project: Project, deployed: DeployedMounts, *, start_empty: bool = False) -> Translation:
    """Read the sources of the project's mounts, and return its stack. The cluster is not contacted.

    A preview must already have its own names (previews.py).
    Raises InvalidStackFile, InvalidArgument, OSError.
    """
    project, builds = with_builds(project)
    mounts = plan_mounts(project, inspect_sources(project), deployed, start_empty=start_empty)
    project = with_compose_networking(with_volume_labels(mounts.project))
    stack = parse_project(project)
    return Translation(project, replace(stack, services=with_shared_seeds(stack.services)), builds, mounts)
