"""Cache of image metadata: health check, exposed ports and environment. An image id always has the same config."""

import json
from dataclasses import dataclass

from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.spec import HealthConfig
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.runtime.client import RuntimeClient

CACHE_SIZE = 256


@dataclass(frozen=True)
class ImageMetadata:
    healthcheck: HealthConfig
    shell: tuple[str, ...] = ()
    exposed: tuple[str, ...] = ()
    """In the form "80/tcp"."""
    env: tuple[str, ...] = ()


class ImageMetadataCache:
    def __init__(self, runtime: RuntimeClient) -> None:
        self._runtime = runtime
        self._cache: dict[str, ImageMetadata] = {}

    async def metadata(self, image_id: str) -> ImageMetadata:
        """Return the image's metadata; empty if the image was removed by force."""
        if (cached := self._cache.get(image_id)) is not None:
            return cached
        image = next((image for image in await self._runtime.images() if image.id == image_id), None)
        if image is None:
            return ImageMetadata(HealthConfig())
        config = await self._runtime.stub.GetImageConfig(pb.GetImageConfigRequest(reference=image_id))
        settings = json.loads(config.json).get("config") or {}
        ports, env = settings.get("ExposedPorts"), tuple(map(str, settings.get("Env") or ()))
        exposed = tuple(sorted(ports)) if isinstance(ports, dict) else ()
        if len(self._cache) >= CACHE_SIZE:
            del self._cache[next(iter(self._cache))]
        metadata = ImageMetadata(from_message(image.healthcheck, HealthConfig), tuple(image.shell), exposed, env)
        self._cache[image_id] = metadata
        return metadata
