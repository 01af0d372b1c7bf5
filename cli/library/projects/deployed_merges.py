"""Keep the files of merged folders as they are deployed, for commands that leave running services alone (no I/O)."""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from pyswarm.cli.library.projects.images import ImageStatus
from pyswarm.cli.library.projects.mounts import DeployedMounts, MountPlan
from pyswarm.cli.records import ServiceRow
from pyswarm.common.specs.storage.image_mounts import merges_of
from pyswarm.proto.model.spec import ServiceSpec, map_mounts


def deployed_merges(plan: MountPlan, rows: Sequence[ServiceRow], deployed: DeployedMounts) -> dict[str, str]:
    """Return what to merge instead of each of the plan's images, for the volumes that deployed services merge.

    A new task's merge is the latest one, and so always applies. It gets the deployed image if that changes no file
    under a running service, and otherwise none.
    """
    merges = [(key, image, row.running) for row in rows for key, image in merges_of(row.spec.task_template).items()]
    replacements = {}
    for key, merge in plan.merges.items():
        if sharing := [(other, image, running) for other, image, running in merges if other[0] == key[0]]:
            images = {image for other, image, _ in sharing if other == key}
            if any(running for _, _, running in sharing):
                images &= deployed.merged.get(key, frozenset())
            replacements[merge.image] = min(images) if len(images) == 1 else ""
    return replacements


def with_merges(spec: ServiceSpec, replacements: Mapping[str, str]) -> ServiceSpec:
    return map_mounts(spec, lambda m: replace(m, merge_image=replacements.get(m.merge_image, m.merge_image)))


def undeployed_edits(
    plan: MountPlan, replacements: Mapping[str, str], builds: Mapping[str, ImageStatus], deployed: DeployedMounts
) -> list[str]:
    """Return one warning if local files differ from those that the folders keep."""
    sources = [
        merge.source
        for key, merge in plan.merges.items()
        if merge.image in replacements and merge.image in builds and key in deployed.merged
        if builds[merge.image].reference not in {replacements[merge.image], *deployed.merged[key]} - {""}
    ]
    return [f"your edits in {', '.join(sources)} are not deployed yet: `pyswarm up` deploys them"] if sources else []
