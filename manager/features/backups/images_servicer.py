"""The Layers service of a manager: serve images from the backup targets, as a peer serves them from its disk.

The leader names itself as a source of a cluster image whose holders are all gone, as after a restore. Nodes verify what
they get. Reading takes no lock and writes nothing, so paused targets are read too.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any, Final

import zstandard

from pyswarm.common.backup.image_repository import Blobs, ImageRepository, has_image
from pyswarm.common.clock import Clock
from pyswarm.common.pki.image_tickets import check_ticket
from pyswarm.common.rpc.identity import current_caller
from pyswarm.manager.api.control.cluster import require_cluster
from pyswarm.manager.core.ca.tickets import public_ticket_key
from pyswarm.manager.features.backups.cluster_backup_writer import repository_of
from pyswarm.manager.store.store import Store
from pyswarm.proto.errors import NotFound, SwarmError, Unavailable
from pyswarm.proto.model.volumes import BackupTarget
from pyswarm.proto.v1 import layers_pb2 as pb
from pyswarm.proto.v1 import layers_pb2_grpc

LISTING_SECONDS: Final = 60.0
"""How long the targets' listings are reused. Nodes ask for a lost image every few seconds."""
READERS_MAX: Final = 4
"""Each layer that is being read is a restic process. Further readers wait."""


class BackedUpImagesServicer(layers_pb2_grpc.LayersServicer):
    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._readers = asyncio.Semaphore(READERS_MAX)
        self._is_wanted = asyncio.Event()
        self._listings: dict[str, Blobs | str] = {}
        """Each target's blobs, or why it could not be listed."""

    async def GetDocuments(self, request: pb.ImageRequest, context: Any) -> pb.ImageDocuments:
        repository, blobs = await self._find(request)
        async with self._readers, aclosing(repository.read(blobs[request.digest])) as chunks:
            return pb.ImageDocuments.FromString(b"".join([chunk async for chunk in chunks]))

    async def ReadLayer(self, request: pb.ImageRequest, context: Any) -> AsyncIterator[pb.LayerChunk]:
        repository, blobs = await self._find(request)
        if request.diff_id not in blobs[request.digest].needed_digests:
            raise NotFound(f"image {request.digest} has no such layer", remedy="Request a layer that its config lists.")
        compressor = zstandard.ZstdCompressor(level=1).compressobj()
        async with self._readers, aclosing(repository.read(blobs[request.diff_id])) as chunks:
            async for chunk in chunks:
                if data := compressor.compress(chunk):
                    yield pb.LayerChunk(data=data)
        yield pb.LayerChunk(data=compressor.flush(), is_last=True)

    async def _find(self, request: pb.ImageRequest) -> tuple[ImageRepository, Blobs]:
        """Check the ticket, and return a target that has the image. Raises NotFound only if all could be read."""
        snapshot = self._store.view
        root_ca = require_cluster(snapshot).root_ca
        check_ticket(
            request.ticket,
            root_ca.bundle_pem.encode(),
            digest=request.digest,
            node_id=current_caller().node_id,
            now=self._clock.now(),
            ticket_key=public_ticket_key(root_ca.ticket_key_pem),
        )
        self._is_wanted.set()
        failures = []
        for target in snapshot.all(BackupTarget):
            if isinstance(blobs := self._listings.get(target.id, "waiting for its list of images"), str):
                failures.append(f"target {target.id}: {blobs}")
            elif has_image(blobs, request.digest):
                return repository_of(snapshot, target).images, blobs
        if failures:
            raise Unavailable("; ".join(failures))
        raise NotFound("no node that holds it is up, and no backup has it")

    async def list_on_demand(self) -> None:
        """Run until cancelled. A listing can take longer than a node waits, so calls only request it."""
        while True:
            await self._is_wanted.wait()
            self._is_wanted.clear()
            async with asyncio.TaskGroup() as group:
                for target in self._store.view.all(BackupTarget):
                    group.create_task(self._list(target), name=f"list-images-{target.id}")
            await asyncio.sleep(LISTING_SECONDS)
            if not self._is_wanted.is_set():
                self._listings.clear()

    async def _list(self, target: BackupTarget) -> None:
        try:
            self._listings[target.id] = await repository_of(self._store.view, target).images.blobs()
        except SwarmError as error:
            self._listings[target.id] = error.message
