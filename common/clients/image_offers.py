"""Push a local image to the cluster, and decide when a service's image needs that.

Shared by the CLI and the engine. A name is looked up among the cluster's images first, then in its registry. A local
image is pushed if neither has it, or if it is newer than the cluster's.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from msgspec import Struct

from pyswarm.common.values.image_reference import pinned
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.v1 import layers_pb2 as pb
from pyswarm.proto.v1 import layers_pb2_grpc


class ResolvedImage(Struct, frozen=True):
    """`image` is a reference with a digest, or the error that prevented one. `note` is a message for the user.

    `architecture` is set for a cluster image, and empty if the managers do not know it. `is_unpushed` means that a dry
    run has left the image on this node, so that neither the cluster nor a registry knows its digest yet.
    """

    image: str | SwarmError
    note: str = ""
    architecture: str | None = None
    is_unpushed: bool = False


class ImageOffers:
    """`runtime` and `manager` are gRPC channels. `runtime` is None if this machine is not a node."""

    def __init__(self, *, runtime: Any, manager: Any, node_id: str) -> None:
        self._runtime = runtime
        self._cluster: layers_pb2_grpc.ClusterImagesAsyncStub = layers_pb2_grpc.ClusterImagesStub(manager)
        self._node_id = node_id

    async def push(self, name: str) -> pb.ClusterImageStatus:
        """Push this node's image `name` to the cluster. Its image holders fetch it afterwards. Raises SwarmError."""
        return await self._push(name, await self._offer(name), only_for_all=False)

    async def _offer(self, name: str) -> pb.ImageOffer:
        stub: layers_pb2_grpc.LayerExchangeAsyncStub = layers_pb2_grpc.LayerExchangeStub(self._runtime)
        return await stub.GetOffer(pb.GetOfferRequest(reference=name))

    async def _push(self, name: str, offer: pb.ImageOffer, *, only_for_all: bool) -> pb.ClusterImageStatus:
        _check_pushable(offer)
        request = pb.PushClusterImageRequest(name=name, offer=offer, node_id=self._node_id, only_for_all=only_for_all)
        return await self._cluster.PushClusterImage(request)

    async def lookup(self, name: str) -> tuple[pb.ClusterImageStatus | None, pb.ImageOffer | None]:
        """Return the cluster's image with this name, and this node's image unless it was pulled from a registry."""
        cluster_image = offer = None
        # A failure will also fail the calls that follow, which report it.
        with suppress(SwarmError):
            response = await self._cluster.ListClusterImages(pb.ListClusterImagesRequest(name=name))
            cluster_image = next((image for image in response.images if not image.is_former), None)
        with suppress(SwarmError):
            offer = None if self._runtime is None else await self._offer(name)
        return cluster_image, offer if offer is not None and offer.is_own else None

    async def stored_architecture(self, image: str) -> str | None:
        """Return the architecture of a cluster image, "" if it is unknown, or None if the cluster lacks the image."""
        with suppress(SwarmError):  # as in `lookup`
            response = await self._cluster.ListClusterImages(pb.ListClusterImagesRequest(name=image))
            return next((entry.architecture for entry in response.images), None)
        return None

    async def resolve(
        self,
        name: str,
        lookup_result: tuple[pb.ClusterImageStatus | None, pb.ImageOffer | None],
        resolve_in_registry: Callable[[], Awaitable[str | SwarmError]],
        *,
        dry_run: bool = False,
    ) -> ResolvedImage:
        """Resolve a name, given the result of `lookup`. `resolve_in_registry` returns the name with its digest."""
        cluster_image, offer = lookup_result
        if cluster_image is not None:
            if (
                offer is None
                or cluster_image.reference.endswith(offer.digest)
                or offer.tagged_at <= cluster_image.pushed_at
            ):
                note = f"{name} is stored in the cluster: no registry is contacted."
                return ResolvedImage(cluster_image.reference, note, cluster_image.architecture)
            fallback: str | SwarmError = cluster_image.reference
            reason = f"This node has a newer {name} than the cluster"
        else:
            fallback = await resolve_in_registry()
            if isinstance(fallback, str) or offer is None:
                return ResolvedImage(fallback)
            reason = f"This node has {name}, and no registry provides it"
        try:
            if dry_run:
                _check_pushable(offer)
                note = f"{reason}: it would be pushed to the cluster."
                return ResolvedImage(pinned(name, offer.digest), note, offer.architecture, is_unpushed=True)
            pushed = await self._push(name, offer, only_for_all=True)
        except SwarmError as error:
            return ResolvedImage(
                fallback, f"{reason}, but pushing it to the cluster failed: {error.message}. {error.remedy}".strip()
            )
        holders = ", ".join(holder.name for holder in pushed.keepers)
        note = f"{reason}: it is now stored in the cluster, on {holders}."
        return ResolvedImage(pushed.reference, note, offer.architecture)


def _check_pushable(offer: pb.ImageOffer) -> None:
    if offer.hindrance:
        raise FailedPrecondition(offer.hindrance, remedy=offer.remedy)
