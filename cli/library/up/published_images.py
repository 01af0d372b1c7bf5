"""For `up --no-build`: find the images of a project's builds that somebody else has built and pushed to a registry."""

from collections.abc import Sequence

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.library.projects.images import ImageStatus
from pyswarm.cli.library.services.image_pinning import pin_images
from pyswarm.cli.library.services.registry_auth import available_logins
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.image_offers import ResolvedImage
from pyswarm.common.values.image_reference import is_pinned_from
from pyswarm.proto.errors import NotFound, SwarmError
from pyswarm.proto.model.spec import ContainerSpec, ServiceSpec, TaskSpec, container_images_of


async def find_published_images(
    settings: Settings, client: ControlClient, statuses: Sequence[ImageStatus], deployed: Sequence[ServiceSpec]
) -> dict[str, str]:
    """Return the tag that each build's service names, by the build's name, if it is deployed or its registry has it."""
    tags = {status.build.name: tag for status in statuses if (tag := _published_tag(status))}
    running = [image for spec in deployed for image in container_images_of(spec.task_template)]
    unknown = {tag for tag in tags.values() if not any(is_pinned_from(image, tag) for image in running)}

    resolved: dict[str, ResolvedImage] = {}
    if unknown:
        specs = [
            ServiceSpec(name=name, task_template=TaskSpec(container_spec=ContainerSpec(image=tag)))
            for name, tag in tags.items()
            if tag in unknown
        ]
        logins = await available_logins(settings, unknown)
        await pin_images(
            settings, client, specs, dry_run=True, logins=logins, report=_ignore, on_resolved=resolved.update
        )

    errors = {tag: each.image for tag, each in resolved.items() if isinstance(each.image, SwarmError)}
    for tag, error in errors.items():
        if not isinstance(error, NotFound):
            notices.warn(f"failed to look up {tag}, so it is not deployed: {error.message}")
    return {name: tag for name, tag in tags.items() if tag not in errors}


def _published_tag(status: ImageStatus) -> str:
    """Return the service's `image`, or "" if no registry may be asked for it.

    A name without a registry or an account is the project's own, and somebody else's on Docker Hub. Under Compose, a
    build would have moved the tag `latest` away from the registry's image.
    """
    tag = next(iter(status.build.aliases), "")
    was_moved = tag.endswith(":latest") and bool(status.stored)
    return tag if "/" in tag and not was_moved else ""


def _ignore(message: str, *, is_warning: bool) -> None:
    """The images are pinned, and that is reported, with those of the other services."""
