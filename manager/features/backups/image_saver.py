"""Copy cluster images from the nodes that hold them into a backup target, on the leader.

Layers are streamed from a node into restic, so neither the leader's memory nor its disk holds one, and no node gets the
repository's password. The leader reads as any peer does.
"""

import asyncio
import hashlib
import json
import math
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import grpc.aio
import zstandard

from pyswarm.common.backup.image_repository import Blobs, ImageRepository, has_image
from pyswarm.common.node.addresses import with_port
from pyswarm.common.rpc.client import open_node_channel, open_unix_channel
from pyswarm.common.rpc.tls import channel_credentials
from pyswarm.proto.errors import SwarmError, Unavailable, WrongDigest
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import layers_pb2 as pb
from pyswarm.proto.v1.layers_pb2_grpc import LayerExchangeStub, LayersStub

STALLED_SECONDS: Final = 60.0
_SLICE_BYTES: Final = 1024
"""zstd expands this much input to at most 32 MiB."""
_PIECE_BYTES: Final = 1 << 20


@dataclass
class ImageSaver:
    """`locate` returns the other nodes that hold an image, and a ticket for this node, whose id is `node_id`."""

    paths: NodePaths
    node_id: str
    locate: Callable[[ClusterImage], pb.AssignedImage]
    in_progress: Counter[str] = field(default_factory=Counter)
    """How many running backups need each image, by its id. The holders keep these even if deploys supersede them."""

    async def save(
        self, repository: ImageRepository, images: Sequence[ClusterImage], *, budget_seconds: float = math.inf
    ) -> dict[str, str]:
        """Save the images that the repository lacks. Return why it still lacks some, by their ids.

        No further image is started after `budget_seconds`.
        """
        ids = Counter(image.id for image in images)
        self.in_progress += ids
        try:
            return await self._save(repository, images, budget_seconds)
        finally:
            self.in_progress -= ids

    async def _save(
        self, repository: ImageRepository, images: Sequence[ClusterImage], budget_seconds: float
    ) -> dict[str, str]:
        now = asyncio.get_running_loop().time
        deadline = now() + budget_seconds
        causes: dict[str, str] = {}
        blobs: Blobs = {}
        try:
            blobs = await repository.blobs(may_initialize=True) if images else {}
            for image in images:
                if not has_image(blobs, image.digest) and now() < deadline:
                    if cause := await self._save_from_holders(repository, image, blobs):
                        causes[image.id] = cause
                    else:
                        blobs = await repository.blobs()
        except SwarmError as error:
            causes = {image.id: error.message for image in images}
        return missing_images(blobs, images, causes)

    async def _save_from_holders(self, repository: ImageRepository, image: ClusterImage, blobs: Blobs) -> str:
        """Return the failures, or "" once a holder has provided the image."""
        failures = []
        for name, channel, stub in self._holders(image):
            async with channel:
                try:
                    await self._save_from(stub(channel), repository, image, blobs)
                    return ""
                except SwarmError as error:
                    failures.append(f"from {name}: {error.message}")
        return "; ".join(failures) or "no node that holds it is up"

    def _holders(self, image: ClusterImage) -> Iterator[tuple[str, grpc.aio.Channel, Callable[[Any], Any]]]:
        if self.node_id in image.holders:
            yield "the leader", open_unix_channel(self.paths.runtime_socket), LayerExchangeStub
        for peer in self.locate(image).sources:
            if peer.node_id != self.node_id:
                credentials = channel_credentials(self.paths.certificates)
                yield (
                    peer.name,
                    open_node_channel(with_port(peer.host, peer.port), credentials, peer.node_id),
                    LayersStub,
                )

    async def _save_from(self, holder: Any, repository: ImageRepository, image: ClusterImage, blobs: Blobs) -> None:
        def request(diff_id: str = "") -> pb.ImageRequest:
            return pb.ImageRequest(digest=image.digest, diff_id=diff_id, ticket=self.locate(image).ticket)

        documents = await holder.GetDocuments(request(), timeout=STALLED_SECONDS)
        layers = verified_layers(documents, image.digest)
        await repository.save_image(
            image.digest,
            documents.SerializeToString(),
            layers=layers,
            stored=blobs,
            read_layer=lambda diff_id: verified_tar(holder.ReadLayer(request(diff_id)), diff_id),
        )


def missing_images(blobs: Blobs, images: Sequence[ClusterImage], causes: Mapping[str, str]) -> dict[str, str]:
    """Return why the target lacks some of the images, by their ids."""
    ids = (image.id for image in images if not has_image(blobs, image.digest))
    return {id: causes.get(id, "its upload is still to come") for id in ids}


def verified_layers(documents: pb.ImageDocuments, digest: str) -> list[str]:
    """Return the diff ids of the image whose manifest has this digest. Raises WrongDigest."""
    is_intact = _digest_of(documents.manifest) == digest
    if not is_intact or json.loads(documents.manifest)["config"]["digest"] != _digest_of(documents.config):
        raise WrongDigest("its manifest or config does not match its digest")
    return list((json.loads(documents.config).get("rootfs") or {}).get("diff_ids") or ())


async def verified_tar(call: Any, diff_id: str) -> AsyncGenerator[bytes]:
    """Yield the tar of a `ReadLayer` call, in which restic finds what other layers share. Raises SwarmError.

    A wrong layer must not be saved: it would spoil every image that has this diff id, also those of other stacks.
    """
    decompressor, hasher, chunks = zstandard.ZstdDecompressor().decompressobj(), hashlib.sha256(), aiter(call)
    try:
        while (chunk := await asyncio.wait_for(anext(chunks, None), STALLED_SECONDS)) is not None:
            pieces = _decompressed(decompressor, chunk.data)
            while piece := await asyncio.to_thread(next, pieces, b""):
                await asyncio.to_thread(hasher.update, piece)
                yield piece
    except TimeoutError as error:
        raise Unavailable(f"the transfer of layer {diff_id} stalled") from error
    except zstandard.ZstdError as error:
        raise WrongDigest(f"layer {diff_id} cannot be decompressed: {error}") from error
    finally:
        call.cancel()
    if f"sha256:{hasher.hexdigest()}" != diff_id:
        raise WrongDigest(f"layer {diff_id} does not match its digest")


def _decompressed(decompressor: Any, data: bytes) -> Iterator[bytes]:
    piece = bytearray()
    for offset in range(0, len(data), _SLICE_BYTES):
        piece += decompressor.decompress(data[offset : offset + _SLICE_BYTES])
        if len(piece) >= _PIECE_BYTES or offset + _SLICE_BYTES >= len(data):
            yield bytes(piece)
            piece.clear()


def _digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"
