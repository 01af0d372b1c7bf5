"""Pull a volume from the source of a move, and pass it to the runtime, which stores and verifies it.

An interrupted transfer starts again from the beginning of its volume.
"""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from pyswarm.common import previous_release
from pyswarm.common.log import get_logger
from pyswarm.common.node.addresses import with_port
from pyswarm.common.rpc.client import open_node_channel
from pyswarm.common.rpc.tls import channel_credentials
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied, SwarmError, Unavailable
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.proto.v1 import volume_jobs_pb2_grpc as pb_grpc
from pyswarm.worker.volumes.jobs import LatestJob

log = get_logger(__name__)

RETRY_FIRST_SECONDS: Final = 0.05
RETRY_SECONDS_MAX: Final = 2.0
NO_PROGRESS_SECONDS: Final = 120.0
"""How long the source may send nothing: it may not have its job yet, or be restarting."""
INTERRUPTIONS_MAX: Final = 10
DIGEST_BYTES_PER_SECOND_MIN: Final = 1e6
"""The source is also silent while it reads all files for the digest, so a large volume gets more time."""


class _SourceFailed(Exception):
    """An error of the source node, not of this node's runtime. `had_begun`: some chunks had already arrived."""

    def __init__(self, error: SwarmError, *, had_begun: bool) -> None:
        super().__init__(error.message)
        self.error = error
        self.had_begun = had_begun


class VolumeReceiver:
    def __init__(
        self, runtime: "pb_grpc.VolumeDataAsyncStub", certificates: Path, latest: LatestJob, *, port: int
    ) -> None:
        self._runtime = runtime
        self._certificates = certificates
        self._latest = latest
        self._port = port

    async def receive(self, volume: pb.JobVolume) -> pb.JobVolumeResult:
        """Raises the runtime's errors unchanged, and FailedPrecondition after giving up on the source."""
        now = asyncio.get_running_loop().time
        progress_at, interruptions, delay = now(), 0, RETRY_FIRST_SECONDS
        while True:
            try:
                return await self._transfer(volume)
            except _SourceFailed as failure:
                error = failure.error
                if failure.had_begun:
                    log.warning("a volume transfer was interrupted", volume=volume.name, reason=error.message)
                    progress_at, interruptions, delay = now(), interruptions + 1, RETRY_FIRST_SECONDS
            # PermissionDenied is retried too: its cause may be a certificate that is being renewed.
            is_transient = isinstance(error, Unavailable | PermissionDenied)
            if not is_transient or interruptions >= INTERRUPTIONS_MAX or now() - progress_at >= NO_PROGRESS_SECONDS:
                raise FailedPrecondition(
                    f"failed to read volume {volume.name} from {self._address()}: {error.message}", remedy=error.remedy
                ) from error
            await asyncio.sleep(delay)
            delay = min(2 * delay, RETRY_SECONDS_MAX)

    def _address(self) -> str:
        return with_port(self._latest().peer_address, self._port)

    async def _transfer(self, volume: pb.JobVolume) -> pb.JobVolumeResult:
        job = self._latest()
        # Each attempt opens a channel with this node's current certificates. The peer must be the source node.
        async with open_node_channel(
            self._address(), channel_credentials(self._certificates), job.peer_node_id
        ) as channel:
            source: pb_grpc.VolumePeerAsyncStub = pb_grpc.VolumePeerStub(channel)
            request = pb.ExportVolumeRequest(
                operation_id=job.operation_id,
                name=volume.name,
                accepts_merge_state=previous_release.PEERS_NEED_CAPABILITY_FLAGS,
            )
            call = source.ReadVolume(request)
            try:
                return await self._import(volume, aiter(call))
            finally:
                call.cancel()

    async def _import(self, volume: pb.JobVolume, chunks: AsyncIterator[pb.VolumeChunk]) -> pb.JobVolumeResult:
        try:
            first = await _next_chunk(chunks, seconds=NO_PROGRESS_SECONDS)
        except SwarmError as error:
            raise _SourceFailed(error, had_begun=False) from error
        # Take the destination from the job, not from the header that the source sent.
        first.header.name, first.header.copy_id = volume.name, volume.copy_id
        seconds = NO_PROGRESS_SECONDS + first.header.size_bytes / DIGEST_BYTES_PER_SECOND_MIN
        source_errors: list[SwarmError] = []

        async def requests() -> AsyncIterator[pb.VolumeChunk]:
            """On an error, end without a digest so that the runtime rejects the data: gRPC would hide an exception."""
            chunk = first
            yield chunk
            while not chunk.HasField("digest"):
                try:
                    chunk = await _next_chunk(chunks, seconds=seconds)
                except SwarmError as error:
                    source_errors.append(error)
                    return
                yield chunk

        try:
            return await self._runtime.ImportVolume(requests())
        except SwarmError:
            if source_errors:
                raise _SourceFailed(source_errors[0], had_begun=True) from source_errors[0]
            raise


async def _next_chunk(chunks: AsyncIterator[pb.VolumeChunk], *, seconds: float) -> pb.VolumeChunk:
    remedy = "Check the source's disk and its worker's log, and the network between the nodes."
    try:
        async with asyncio.timeout(seconds):
            chunk = await anext(chunks, None)
    except TimeoutError:
        raise Unavailable(f"it sent nothing for {seconds:.0f} s", remedy=remedy) from None
    if chunk is None:
        raise Unavailable("its stream ended early", remedy=remedy)
    return chunk
