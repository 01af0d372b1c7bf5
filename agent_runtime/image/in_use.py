"""The error for removing an image that containers use (pure)."""

from collections.abc import Mapping

from pyswarm.common.values.container_name import container_name
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb

_NAMES_MAX = 5


class ImageInUse(FailedPrecondition):
    """Raised by the image store, which does not know the containers. Its caller names them with `used_by`."""


def used_by(reference: str, containers: Mapping[str, pb.ContainerConfig]) -> FailedPrecondition:
    """Return an error that names an image's containers, given by id, and the commands that remove them."""
    names = {id_: container_name(id_, config) for id_, config in containers.items()}
    services = {id_: config.labels.get("pyswarm.service.name", "") for id_, config in containers.items()}
    standalone = sorted(name for id_, name in names.items() if not services[id_])
    commands = [
        f"`pyswarm {command} {' '.join(arguments[:_NAMES_MAX])}`"
        for command, arguments in (("rm", standalone), ("service rm", sorted(set(services.values()) - {""})))
        if arguments
    ]
    first_names = ", ".join(sorted(names.values())[:_NAMES_MAX])
    more = f" and {len(names) - _NAMES_MAX} more" if len(names) > _NAMES_MAX else ""
    subject = "a container" if len(names) == 1 else f"{len(names)} containers"
    return FailedPrecondition(
        f"image {reference} is used by {subject} on this node: {first_names}{more}",
        remedy=f"Run {' and '.join(commands)} first, or use --force to remove the name only.",
    )
