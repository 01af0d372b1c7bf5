"""Cache of image metadata: health check, exposed ports and environment. An image id always has the same config."""

import json
from dataclasses import dataclass

from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.spec import HealthConfig
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.runtime.client import RuntimeClient

REMEMBERED = 256


@dataclass(frozen=True)
class ImageFacts:
    healthcheck: HealthConfig
    shell: tuple[str, ...] = ()
    exposed: tuple[str, ...] = ()
    """As "80/tcp"."""
    env: tuple[str, ...] = ()


class Images:
    def __init__(self, runtime: RuntimeClient) -> None:
        self._runtime = runtime
        self._known: dict[str, ImageFacts] = {}

    async def facts(self, image_id: str) -> ImageFacts:
        """Return the image's metadata; empty if the image was removed by force."""
        if (known := self._known.get(image_id)) is not None:
            return known
        image = next((each for each in await self._runtime.images() if each.id == image_id), None)
        if image is None:
            return ImageFacts(HealthConfig())
        config = await self._runtime.stub.GetImageConfig(pb.GetImageConfigRequest(reference=image_id))
        settings = json.loads(config.json).get("config") or {}
        ports, env = settings.get("ExposedPorts"), tuple(map(str, settings.get("Env") or ()))
        exposed = tuple(sorted(ports)) if isinstance(ports, dict) else ()
        if len(self._known) >= REMEMBERED:
            del self._known[next(iter(self._known))]
        facts = ImageFacts(from_message(image.healthcheck, HealthConfig), tuple(image.shell), exposed, env)
        self._known[image_id] = facts
        return facts
