"""Docker's conflict rules for removing an image, and its response to a removal (pure)."""

from collections.abc import Sequence

from pyswarm.common.docker_api.container_state import UP, ContainerView
from pyswarm.common.docker_api.image_list import is_image_name, names_of
from pyswarm.common.values.image_reference import is_one_name, parse_reference
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb


def check_removal(name: str, image: pb.Image, using_containers: Sequence[pb.Container], *, force: bool) -> None:
    """Raise FailedPrecondition with Docker's message if the image `name` may not be removed."""
    short_id = image.id.removeprefix("sha256:")[:12]
    containers = [ContainerView(user) for user in using_containers]
    if is_image_name(image, name):
        is_last = len(image.references) <= 1 and ("@" not in name or not names_of(image)[0])
        if containers and is_last and not force:
            raise FailedPrecondition(
                f'conflict: unable to remove repository reference "{name}" (must force) - '
                f"container {containers[0].id[:12]} is using its referenced image {short_id}",
                remedy="",
            )
        return
    if running := [container for container in containers if container.state in UP]:
        reason = f"(cannot be forced) - image is being used by running container {running[0].id[:12]}"
    elif force:
        return
    elif not is_one_name(image.references):
        reason = "(must be forced) - image is referenced in multiple repositories"
    elif containers:
        reason = f"(must be forced) - image is being used by stopped container {containers[0].id[:12]}"
    else:
        return
    raise FailedPrecondition(f"conflict: unable to delete {short_id} {reason}", remedy="")


def removal_json(before: pb.Image, removed: pb.RemoveImageResponse) -> list[dict[str, str]]:
    """Return the response to an image removal. `before` is the image as it was before the removal.

    If the image was deleted, all its tags and digests are reported as untagged. Otherwise, the removed tags are
    reported, along with the digests of the repositories in which the image has no tag left.
    """
    remaining = {parse_reference(name).name for name in before.references if name not in removed.untagged}
    removed_digests = [name for name in before.details.digests if name.partition("@")[0] not in remaining]
    tags, digests = names_of(before if removed.deleted else pb.Image(references=[*removed.untagged, *removed_digests]))
    return [*({"Untagged": name} for name in (*tags, *digests)), *({"Deleted": digest} for digest in removed.deleted)]
