"""Work out which images `pyswarm up` needs, and which of them it must build. submission.py builds them."""

import dataclasses
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from msgspec import Struct

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.library.projects.building.builds import SERVICE, ImageBuild
from pyswarm.cli.library.projects.deployed_merges import deployed_merges, undeployed_edits, with_merges
from pyswarm.cli.library.projects.images import ImageStatus, find_images, find_named_images
from pyswarm.cli.library.projects.mounts import Upload
from pyswarm.cli.library.projects.pipeline import Translation
from pyswarm.cli.library.projects.selection import build_name_of
from pyswarm.cli.library.projects.summary import (
    BuildSummary,
)
from pyswarm.cli.library.up.plan import DeployedStack, PlanInputs
from pyswarm.cli.library.up.published_images import find_published_images
from pyswarm.cli.settings import Settings
from pyswarm.common.specs.start_dependencies import reachable
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.spec import ServiceSpec, images_of, mounts_of

PLACEHOLDER_DIGEST: Final = "sha256:" + "0" * 64
"""Stands for the digest of an image that has never been built. It is only planned, never deployed."""


class BuildPlan(Struct, frozen=True, kw_only=True):
    """The project's own images that one command needs: of Dockerfiles, shipped files and volumes' first content."""

    specs: Sequence[ServiceSpec]
    """The services, in which these images are bare names."""
    statuses: Mapping[str, ImageStatus]
    unbuilt: frozenset[str]
    """The images that must be built. Those of `uploads` have no status."""
    references: Mapping[str, str]
    """The pinned reference with which each image is planned. It is provisional for the `unbuilt` ones."""
    uploads: Sequence[Upload]
    """The local data about which the user must still be asked."""
    warnings: Sequence[str]


async def plan_builds(
    settings: Settings, client: ControlClient, inputs: PlanInputs, specs: Sequence[ServiceSpec]
) -> BuildPlan:
    """Raises SwarmError, OSError."""
    mounts = inputs.translation.mounts

    # Data that the user has not yet agreed to upload is not read.
    is_undecided = inputs.options.upload_data is None and not inputs.options.starts_empty
    uploads = _uploads_of(specs, inputs.translation) if is_undecided else ()
    unread_seeds = _seed_images(specs, uploads)
    statuses = await _find_statuses(settings, client, inputs, specs, unread_seeds)

    # A command that leaves the deployed services alone must not change the files in their folders either.
    kept_merges: Mapping[str, str] = {}
    if not inputs.options.updates_services:
        kept_merges = deployed_merges(mounts, inputs.deployed.rows, inputs.deployed_mounts)
    warnings = undeployed_edits(mounts, kept_merges, statuses, inputs.deployed_mounts)
    statuses = {image: status for image, status in statuses.items() if image not in kept_merges}

    missing = {image for image, status in statuses.items() if not status.reference}
    unbuilt = frozenset(missing | unread_seeds).difference(kept_merges)
    return BuildPlan(
        specs=[with_merges(spec, kept_merges) for spec in specs],
        statuses=statuses,
        unbuilt=unbuilt,
        references=_planned_references(statuses, unbuilt, inputs.deployed),
        uploads=uploads,
        warnings=warnings,
    )


def summarize_builds(translation: Translation, plan: BuildPlan) -> tuple[BuildSummary, ...]:
    needed = plan.statuses.keys() | plan.unbuilt
    return tuple(
        BuildSummary(build.name, is_needed=build.name in plan.unbuilt, has_files=has_files)
        for builds, has_files in ((translation.builds, False), (translation.mounts.builds, True))
        for build in builds
        if build.name in needed
    )


def placeholder_for(image: str) -> str:
    return f"{image}:latest@{PLACEHOLDER_DIGEST}"


def _uploads_of(specs: Sequence[ServiceSpec], translation: Translation) -> tuple[Upload, ...]:
    volumes = {mount.source for spec in specs for mount in mounts_of(spec.task_template)}
    return tuple(upload for upload in translation.mounts.uploads if upload.volume in volumes)


def _seed_images(specs: Sequence[ServiceSpec], uploads: Sequence[Upload]) -> set[str]:
    """Return the images that would carry these uploads into their volumes."""
    volumes = {upload.volume for upload in uploads}
    mounts = (mount for spec in specs for mount in mounts_of(spec.task_template))
    return {mount.seed_image for mount in mounts if mount.seed_image and mount.source in volumes}


async def _find_statuses(
    settings: Settings,
    client: ControlClient,
    inputs: PlanInputs,
    specs: Sequence[ServiceSpec],
    unread_seeds: Collection[str],
) -> dict[str, ImageStatus]:
    """Return the status of the images that these services use, and of the project's images that those are based on."""
    options = inputs.options
    dockerfile_builds = inputs.translation.builds
    used = {build_name_of(image) for spec in specs for image in images_of(spec.task_template)}

    readable = used.difference(unread_seeds)
    file_builds = [build for build in inputs.translation.mounts.builds if build.name in readable]
    rebuild = options.build or options.pull == "always"
    statuses = await find_images(client, (*dockerfile_builds, *file_builds), rebuild=rebuild)

    def bases_of(image: str) -> list[str]:
        return [base.removeprefix(SERVICE) for base in statuses[image].bases.values() if base.startswith(SERVICE)]

    needed = reachable(used & statuses.keys(), bases_of)
    statuses = {image: status for image, status in statuses.items() if image in needed}

    if options.no_build:
        builds = [build for build in dockerfile_builds if build.name in statuses]
        named = await find_named_images(client, builds)
        if options.pull != "never":
            others = [statuses[build.name] for build in builds if build.name in used and build.name not in named]
            named |= await find_published_images(settings, client, others, [row.spec for row in inputs.deployed.rows])
        statuses |= {image: dataclasses.replace(statuses[image], reference=named[image]) for image in named}

    # `compose run` builds only on request, or if one of its images has never been deployed.
    from_dockerfiles = used & {build.name for build in dockerfile_builds}
    are_all_deployed = from_dockerfiles == _deployed_images(inputs.deployed, from_dockerfiles).keys()
    runs_deployed_images = options.one_off is not None and not rebuild and are_all_deployed
    if options.no_build or runs_deployed_images:
        return _without_building(statuses, dockerfile_builds, used, inputs.deployed)
    return statuses


def _without_building(
    statuses: Mapping[str, ImageStatus], builds: Sequence[ImageBuild], used: Collection[str], deployed: DeployedStack
) -> dict[str, ImageStatus]:
    """For `--no-build`: keep the deployed image wherever a Dockerfile would be built. Files are still shipped."""
    outdated = {build.name for build in builds if build.name in statuses and not statuses[build.name].reference}
    current = _deployed_images(deployed, outdated)
    if missing := sorted(image for image in outdated - current.keys() if image in used):
        raise FailedPrecondition(f"{', '.join(missing)} must be built first", remedy="Leave out --no-build.")
    return {
        image: dataclasses.replace(status, reference=current.get(image, status.reference))
        for image, status in statuses.items()
        if image in used
    }


def _planned_references(
    statuses: Mapping[str, ImageStatus], unbuilt: Collection[str], deployed: DeployedStack
) -> dict[str, str]:
    """An image that is about to be built again is planned as it runs now, and a new one with a placeholder."""
    placeholders = {image: placeholder_for(image) for image in unbuilt}
    running = _deployed_images(deployed, unbuilt)
    built = {image: status.reference for image, status in statuses.items() if status.reference}
    return placeholders | running | built


def _deployed_images(deployed: DeployedStack, names: Collection[str]) -> dict[str, str]:
    images = (image for row in deployed.rows for image in images_of(row.spec.task_template))
    return {build_name_of(image): image for image in images if "@" in image and build_name_of(image) in names}
