"""Push this node's images to the cluster, which stores them on several nodes."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.local.local_only import own_node_record
from pyswarm.cli.client.local.runtime import runtime_channel
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.image_offers import ImageOffers
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.v1 import layers_pb2 as pb
from pyswarm.proto.v1 import layers_pb2_grpc

PUSH_TIMEOUT_SECONDS = 90.0
"""Base timeout for replication; two seconds per megabyte are added. It allows for replacing a failed image holder."""


@asynccontextmanager
async def image_offers(settings: Settings, client: ControlClient) -> AsyncIterator[ImageOffers]:
    """Yield a client for pushing this node's images to the cluster, through any manager. Raises Unavailable."""
    # The context is passed on so that `runtime_channel` rejects it: only a node can push an image to its cluster.
    async with runtime_channel(Settings(settings.paths, context=settings.context)) as runtime:
        node = own_node_record(settings)
        yield ImageOffers(runtime=runtime, manager=client.channel, node_id=node.node_id if node is not None else "")


async def push_to_cluster(settings: Settings, name: str, on_kept: Callable[[str], None]) -> str:
    """Wait until all image holders have the image, and return its reference. `on_kept` receives each holder's name.

    Raises Unavailable on timeout; the holders keep trying.
    """
    async with connect(settings) as client, image_offers(settings, client) as offers:
        image, reported = await offers.push(name), set[str]()
        try:
            async with asyncio.timeout(PUSH_TIMEOUT_SECONDS + 2 * image.size_bytes / 1e6):
                async for update in cluster_images_stub(client.channel).WatchClusterImage(
                    pb.WatchClusterImageRequest(reference=image.reference)
                ):
                    image = update
                    for holder in image.keepers:
                        if holder.has_it and holder.node_id not in reported:
                            reported.add(holder.node_id)
                            on_kept(holder.name)
                    if not _pending_holders(image):
                        break
        except TimeoutError as error:
            raise Unavailable(
                f"{name} was pushed to the cluster, but has not been replicated to "
                f"{', '.join(_pending_holders(image))} yet",
                remedy="Check that the nodes can reach each other on TCP port 7947. Run `pyswarm image ls --cluster` "
                "to see the progress.",
            ) from error
    return image.reference


def _pending_holders(image: pb.ClusterImageStatus) -> list[str]:
    return [holder.name for holder in image.keepers if not holder.has_it and not holder.is_down]


def cluster_images_stub(channel: Any) -> "layers_pb2_grpc.ClusterImagesAsyncStub":
    stub: layers_pb2_grpc.ClusterImagesAsyncStub = layers_pb2_grpc.ClusterImagesStub(channel)
    return stub
