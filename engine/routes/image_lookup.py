"""Look up images by name or id, for the image and container routes."""

import msgspec

from pyswarm.common.docker_api.image_list import no_such_image
from pyswarm.common.docker_api.json_object import JsonObject, parse_json
from pyswarm.engine.docker_json.image_json import check_platform
from pyswarm.engine.http.request import Request
from pyswarm.engine.node import FOREVER_SECONDS, Node
from pyswarm.proto.errors import NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb


async def find_image(node: Node, name: str, *, with_sizes: bool = False) -> pb.Image:
    """Return the image with its details. Raises NotFound with Docker's message."""
    rpc_request = pb.ListImagesRequest(reference=name, with_details=True, with_sizes=with_sizes)
    try:
        images = (await node.runtime.ListImages(rpc_request, timeout=FOREVER_SECONDS)).images if name else ()
    except NotFound as error:
        raise no_such_image(name) from error
    if not images:
        raise no_such_image(name)
    return images[0]


async def all_images(node: Node) -> list[pb.Image]:
    """Return every image with details and sizes. The files of a layer are counted once, which may take a while."""
    rpc_request = pb.ListImagesRequest(with_details=True, with_sizes=True)
    return list((await node.runtime.ListImages(rpc_request, timeout=FOREVER_SECONDS)).images)


def requested_platforms(request: Request, *, since: tuple[int, int], key: str = "platform") -> list[JsonObject]:
    """Return the OCI platforms in a query parameter, which API versions before `since` do not have."""
    texts = request.texts(key) if request.version >= since else []
    return [JsonObject(parse_json(text, what=key), key) for text in texts if text]


async def require_platforms(node: Node, name: str, platforms: list[JsonObject]) -> None:
    """Raise NotFound unless the image is for each of the platforms."""
    if platforms:
        image = await find_image(node, name)
        config = await node.runtime.GetImageConfig(pb.GetImageConfigRequest(reference=image.id))
        for platform in platforms:
            check_platform(name, msgspec.json.decode(config.json), platform)
