"""Query this node's runtime for `pyswarm info` and `pyswarm version`.

Users run both commands when daemons are down, so a runtime that does not respond yields nothing instead of an error.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from pyswarm.cli.client.runtime import runtime_channel
from pyswarm.cli.settings import Settings
from pyswarm.common.docker_api.info import container_counts, security_options
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1.runtime_pb2_grpc import RuntimeStub

if TYPE_CHECKING:
    from pyswarm.proto.v1.runtime_pb2_grpc import RuntimeAsyncStub

TIMEOUT_SECONDS = 3.0


async def runtime_summary(settings: Settings) -> dict[str, Any]:
    """Return the runtime's version, security options and numbers of containers and images, as in `docker info`."""
    try:
        async with _runtime(settings) as runtime:
            version = await runtime.GetVersion(pb.GetVersionRequest())
            containers = (await runtime.ListContainers(pb.ListContainersRequest())).containers
            images = (await runtime.ListImages(pb.ListImagesRequest())).images
    except (SwarmError, TimeoutError):
        return {}
    return {
        **container_counts(containers),
        "Images": len(images),
        "ServerVersion": version.version,
        "SecurityOptions": security_options(version),
    }


async def runtime_version(settings: Settings) -> str:
    try:
        async with _runtime(settings) as runtime:
            return (await runtime.GetVersion(pb.GetVersionRequest())).version
    except (SwarmError, TimeoutError):
        return ""


@asynccontextmanager
async def _runtime(settings: Settings) -> AsyncIterator["RuntimeAsyncStub"]:
    async with asyncio.timeout(TIMEOUT_SECONDS), runtime_channel(settings) as channel:
        yield RuntimeStub(channel)
