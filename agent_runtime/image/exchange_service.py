"""gRPC servicer of the LayerExchange service; `exchange.py` does the work."""

from collections.abc import AsyncIterator
from typing import Any

from pyswarm.agent_runtime.image.exchange import Exchange
from pyswarm.proto.v1 import layers_pb2 as pb
from pyswarm.proto.v1 import layers_pb2_grpc


class ExchangeService(layers_pb2_grpc.LayerExchangeServicer):
    """Serves the LayerExchange RPCs. `serves` is false if this node's settings forbid peers to read from it."""

    def __init__(self, exchange: Exchange, *, serves: bool) -> None:
        self._exchange = exchange
        self._serves = serves

    async def GetDocuments(self, request: pb.ImageRequest, context: Any) -> pb.ImageDocuments:
        return await self._exchange.documents(request.digest, request.wait_seconds)

    def ReadLayer(self, request: pb.ImageRequest, context: Any) -> AsyncIterator[pb.LayerChunk]:
        return self._exchange.read_layer(request.digest, request.diff_id, request.wait_seconds)

    def BeginImage(self, request: pb.BeginImageRequest, context: Any) -> AsyncIterator[pb.BeginImageResponse]:
        return self._exchange.begin(request)

    def ReceiveLayer(
        self, request_iterator: AsyncIterator[pb.LayerChunk], context: Any
    ) -> AsyncIterator[pb.ReceiveLayerResponse]:
        return self._exchange.receive_layer(aiter(request_iterator))

    async def GetOffer(self, request: pb.GetOfferRequest, context: Any) -> pb.ImageOffer:
        exchange = self._exchange
        offer = exchange.offer_by_digest(request.digest) if request.digest else await exchange.offer(request.reference)
        if not self._serves:
            offer.hindrance = "this node does not serve images to peers"
            offer.remedy = "Remove `peers = false` from its config.toml, or load the image on another manager."
        return offer

    async def LoadUnnamedImages(
        self, request_iterator: AsyncIterator[pb.LayerChunk], context: Any
    ) -> pb.LoadUnnamedImagesResponse:
        return pb.LoadUnnamedImagesResponse(images=await self._exchange.load_unnamed(aiter(request_iterator)))
