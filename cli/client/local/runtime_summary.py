"""Query this node's runtime for `pyswarm info`.

Users run it when daemons are down, so a runtime that does not respond yields nothing instead of an error.
"""

from typing import TYPE_CHECKING, Any

from pyswarm.cli.client.local.runtime import runtime_channel
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.docker_api.info import container_counts, security_options
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1 import runtime_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.proto.v1.runtime_pb2_grpc import RuntimeAsyncStub

TIMEOUT_SECONDS = 3.0


async def runtime_summary(settings: Settings) -> dict[str, Any]:
    """Return the runtime's version, security options and numbers of containers and images, as in `docker info`."""
    try:
        async with time_limit(TIMEOUT_SECONDS), runtime_channel(settings) as channel:
            runtime: RuntimeAsyncStub = service_stub(channel, pb, "Runtime")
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
