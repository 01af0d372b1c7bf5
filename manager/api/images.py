"""The ClusterImages service: push, list, watch and remove images stored in the cluster. Runs on the leader."""

from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any, Unpack

from pyswarm.common.rpc.identity import current_caller
from pyswarm.manager.api.caller import caller_rights, visible_part
from pyswarm.manager.api.servicer import StoreAccess, StoreServicer
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.operations import cluster_images as decide
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Selector
from pyswarm.proto.errors import NotFound, Unavailable
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import layers_pb2 as pb
from pyswarm.proto.v1 import layers_pb2_grpc


class ClusterImagesServicer(StoreServicer, layers_pb2_grpc.ClusterImagesServicer):
    def __init__(self, *, dispatcher: Callable[[], Dispatcher | None], **access: Unpack[StoreAccess]) -> None:
        super().__init__(**access)
        self._dispatcher = dispatcher

    async def PushClusterImage(self, request: pb.PushClusterImageRequest, context: Any) -> pb.ClusterImageStatus:
        offer, dispatcher = request.offer, self._dispatcher()
        if dispatcher is None:
            raise Unavailable("this manager is not the leader right now", remedy="Try again.")

        def push(snapshot: Snapshot) -> Plan:
            if request.only_for_all:
                decide.check_all_nodes_support(snapshot, offer.architecture)
            return decide.push_image(
                snapshot,
                request.name,
                offer.digest,
                size_bytes=offer.size_bytes,
                node_id=request.node_id,
                now=self._clock.now(),
                serving=dispatcher.images.serving,
                architecture=offer.architecture,
                is_own=offer.is_own,
            )

        version, plan = await self._writer.update(push)
        written = plan.written(ClusterImage, version)
        assert written is not None
        return _message(self._store.view, written)

    async def ListClusterImages(
        self, request: pb.ListClusterImagesRequest, context: Any
    ) -> pb.ListClusterImagesResponse:
        snapshot = await self._read()
        if request.name:
            return list_response(snapshot, _readable(decide.images_named(snapshot, request.name)))
        return list_response(snapshot, (await visible_part(snapshot, caller_rights())).all(ClusterImage))

    async def WatchClusterImage(
        self, request: pb.WatchClusterImageRequest, context: Any
    ) -> AsyncIterator[pb.ClusterImageStatus]:
        snapshot, commits = self._store.view_and_watch(selectors=[Selector("image", "id", request.reference)])
        with commits:
            while (image := snapshot.find(ClusterImage, request.reference)) is not None and _readable([image]):
                yield _message(snapshot, image)
                await commits.next_batch()
                snapshot = self._store.view
        raise NotFound(f"the cluster stores no image {request.reference}", remedy="Push it again.")

    async def RemoveClusterImage(
        self, request: pb.RemoveClusterImageRequest, context: Any
    ) -> pb.ListClusterImagesResponse:
        removed = pb.ListClusterImagesResponse()

        def remove(snapshot: Snapshot) -> Plan:
            images = _readable(decide.images_named(snapshot, request.name))
            removed.CopyFrom(list_response(snapshot, images))
            with caller_rights().masking_errors():
                return decide.remove_images(snapshot, request.name, images)

        await self._writer.update(remove)
        return removed

    async def ConfirmClusterImage(
        self, request: pb.ConfirmClusterImageRequest, context: Any
    ) -> pb.ConfirmClusterImageResponse:
        node_id = current_caller().node_id
        await self._writer.update(
            lambda snapshot: decide.confirm_image(snapshot, request.digest, node_id, has_it=request.has_it)
        )
        return pb.ConfirmClusterImageResponse()


def _readable(images: Iterable[ClusterImage]) -> list[ClusterImage]:
    """As with an image in a registry, anyone who knows the name may use an image that no stack owns."""
    rights = caller_rights()
    return [image for image in images if rights.can_read_image(image)]


def list_response(snapshot: Snapshot, images: Iterable[ClusterImage]) -> pb.ListClusterImagesResponse:
    return pb.ListClusterImagesResponse(images=[_message(snapshot, image) for image in images])


def _message(snapshot: Snapshot, image: ClusterImage) -> pb.ClusterImageStatus:
    holders = [
        pb.ImageHolder(
            node_id=node.id,
            name=node.description.hostname or node.id,
            has_it=node.id in image.holders,
            is_down=not decide.is_up(node),
        )
        for node in filter(None, map(snapshot.node, image.keepers))
    ]
    is_available = any(holder.has_it and not holder.is_down for holder in holders)
    # The digest covers the build arguments, so a viewer could test guesses of their values against it.
    may_read_digest = caller_rights().role >= UserRole.OPERATOR
    return pb.ClusterImageStatus(
        reference=image.id,
        size_bytes=image.size_bytes,
        pushed_at=image.pushed_at,
        is_former=bool(image.former_since),
        keepers=holders,
        architecture=image.architecture,
        stack=image.stack,
        inputs_digest=image.inputs_digest if is_available and may_read_digest else "",
    )
