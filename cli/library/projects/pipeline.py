"""Run the passes that turn a loaded Compose project into a stack and the images that it needs."""

from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.networking import with_compose_networking
from pyswarm.cli.compose.parse import StackFile
from pyswarm.cli.library.projects.building.builds import ImageBuild, with_builds
from pyswarm.cli.library.projects.loading import parse_project
from pyswarm.cli.library.projects.mounts import DeployedMounts, MountPlan, inspect_sources, plan_mounts
from pyswarm.cli.library.projects.volumes.external_volumes import with_volume_labels
from pyswarm.proto.model.spec import Mount, ServiceSpec, map_mounts, mounts_of
from pyswarm.proto.model.states import MountType


class Translation(Struct, frozen=True):
    """In `stack`, the images of `builds` and `mounts.builds` are bare names."""

    stack: StackFile
    builds: tuple[ImageBuild, ...]
    mounts: MountPlan


def translate_project(
    project: Project,
    deployed: DeployedMounts,
    *,
    deployed_specs: Mapping[str, ServiceSpec] | None = None,
    start_empty: bool = False,
) -> Translation:
    """Read the sources of the project's mounts, and return its stack. The cluster is not contacted.

    A preview must already have its own names (previews.py).
    Raises InvalidStackFile, InvalidArgument, OSError.
    """
    project, builds = with_builds(project)
    mounts = plan_mounts(project, inspect_sources(project, deployed), deployed, start_empty=start_empty)
    stack = parse_project(with_compose_networking(with_volume_labels(mounts.project)), deployed_specs)
    return Translation(replace(stack, services=with_volume_images(stack.services, mounts)), builds, mounts)


def with_volume_images(specs: Sequence[ServiceSpec], plan: MountPlan) -> tuple[ServiceSpec, ...]:
    """Add the images to merge, and give a volume's seed to all its mounts: whichever task starts first creates it."""
    seeds = {m.source: m.seed_image for spec in specs for m in mounts_of(spec.task_template) if m.seed_image}

    def filled(mount: Mount) -> Mount:
        merge = plan.merges.get((mount.source, mount.subpath))
        seed = mount.seed_image or seeds.get(mount.source, "")
        return replace(mount, seed_image=seed, merge_image=merge.image if merge else "")

    return tuple(map_mounts(spec, lambda m: filled(m) if m.type is MountType.VOLUME else m) for spec in specs)
