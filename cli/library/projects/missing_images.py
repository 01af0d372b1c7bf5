"""Refuse a deploy whose image does not exist, before a working task is stopped for it.

`stack deploy` only warns, as Docker does. A registry that does not respond is left to image_volumes.py.
"""

from collections.abc import Mapping, Sequence

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.stack_volumes import image_volumes_on_nodes
from pyswarm.common.clients.image_offers import ResolvedImage
from pyswarm.common.printable import escape_message
from pyswarm.proto.errors import NotFound, Option, PermissionDenied, Remedy
from pyswarm.proto.model.spec import ServiceSpec, container_images_of


async def check_images_exist(
    client: ControlClient,
    specs: Sequence[ServiceSpec],
    deployed: Mapping[str, ServiceSpec],
    resolved: Mapping[str, ResolvedImage],
) -> None:
    """Raise NotFound if a service would get an image that its registry refuses and that no node reports.

    `specs` are pinned as far as possible, and `resolved` has the results of that, by tag.
    """
    problems = []
    for spec in specs:
        current = container_images_of(deployed[spec.name].task_template) if spec.name in deployed else ()
        for image in dict.fromkeys(container_images_of(spec.task_template)):
            error = resolved[image].image if image in resolved and image not in current else None
            if (
                isinstance(error, NotFound | PermissionDenied)
                and await image_volumes_on_nodes(client, image, [spec.name]) is None
            ):
                problems.append(f"failed to find the image of service {spec.name}: {escape_message(error.message)}")
    if problems:
        raise NotFound(
            "\n".join(problems),
            remedy=Remedy(
                "Nothing was changed. Check the image's name and tag. A private image needs your `docker login`, or "
                "an admin's `pyswarm login --cluster`. If only some nodes have the image or a login, add `",
                Option("--pull", "never"),
                "`.",
            ),
        )
