"""Look up images by name or id, for the image and container routes."""

from pyswarm.engine.node import FOR_EVER_SECONDS, Node
from pyswarm.proto.codec.docker.image_list import no_such_image
from pyswarm.proto.errors import NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb


async def image_named(node: Node, name: str, *, with_sizes: bool = False) -> pb.Image:
    """Return the image with its details. Raises NotFound with Docker's message."""
    asked = pb.ListImagesRequest(reference=name, with_details=True, with_sizes=with_sizes)
    try:
        found = (await node.runtime.ListImages(asked, timeout=FOR_EVER_SECONDS)).images if name else ()
    except NotFound as error:
        raise no_such_image(name) from error
    if not found:
        raise no_such_image(name)
    return found[0]


async def all_images(node: Node) -> list[pb.Image]:
    """Return every image with details and sizes. The files of a layer are counted once, which may take a while."""
    asked = pb.ListImagesRequest(with_details=True, with_sizes=True)
    return list((await node.runtime.ListImages(asked, timeout=FOR_EVER_SECONDS)).images)
