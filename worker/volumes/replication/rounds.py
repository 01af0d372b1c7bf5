"""One attempt to pull a volume set's snapshots from its primary, or to compare them. `puller.py` retries."""

from collections.abc import AsyncIterator, Collection
from contextlib import ExitStack
from typing import Final, NamedTuple

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import FailedPrecondition, Unavailable
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.proto.v1 import volume_jobs_pb2_grpc as pb_grpc
from pyswarm.worker.volumes.jobs import LatestJob
from pyswarm.worker.volumes.replication.pipes import IDLE_SECONDS_MAX, SnapshotPipes, next_chunk

log = get_logger(__name__)

INCREMENTAL_ATTEMPTS: Final = 2


class RunningDigests(NamedTuple):
    local: AsyncIterator[pb.VolumeChunk]
    remote: AsyncIterator[pb.VolumeChunk]


class PeerRounds:
    """Methods raise SwarmError and OSError. The caller runs one round of a volume at a time."""

    def __init__(
        self,
        runtime: "pb_grpc.VolumeDataAsyncStub",
        pipes: SnapshotPipes,
        peer: "pb_grpc.VolumePeerAsyncStub",
        latest: LatestJob,
    ) -> None:
        self._runtime = runtime
        self._pipes = pipes
        self._peer = peer
        self._latest = latest

    async def pull(self, *, is_full: bool = False, is_last: bool = False) -> pb.VolumeJobResult:
        """Replicate once. With `is_full`, transfer everything. `is_last` marks the round before the primary stops."""
        job = self._latest()
        is_final = job.action == pb.VolumeJob.RECEIVE
        start = await self._runtime.BeginRound(job, timeout=IDLE_SECONDS_MAX)
        known_uuids = set() if is_full else set(start.known_uuids)
        offer = await self._request(pb.SnapshotRequest.FINAL if is_final else pb.SnapshotRequest.CURRENT, known_uuids)
        uuids = {}
        for volume in job.volumes:
            offered = offer.volumes[volume.pool.volume_id]
            uuids[volume.pool.volume_id] = offered.uuid
            if offered.uuid not in known_uuids:
                await self._fetch(volume, offered)
        commit = pb.CommitRoundRequest(job=job, timestamp=start.timestamp, uuids=uuids)
        result = await self._runtime.CommitRound(commit, timeout=IDLE_SECONDS_MAX)
        for volume in self._latest().volumes:
            await self._fetch_named(volume, offer.volumes[volume.pool.volume_id], start.known_uuids)
        if is_last or not (is_final or known_uuids.issuperset(uuids.values())):
            await self._request(pb.SnapshotRequest.ACKNOWLEDGE, uuids.values(), is_last=is_last)
        return result

    async def wait_for_shutdown(self, seconds: float) -> bool:
        """Wait for `seconds`, or return True as soon as the primary's machine is shutting down."""
        request = pb.ShutdownWait(job=self._job_for_peer(), seconds=seconds)
        return (await self._peer.WaitForShutdown(request, timeout=seconds + IDLE_SECONDS_MAX)).is_shutting_down

    async def start_digests(self, volume: pb.JobVolume, calls: ExitStack) -> RunningDigests:
        """Make both nodes hash the snapshot that a failover would use. Rounds may continue once this returns."""
        start = await self._runtime.BeginRound(self._latest(), timeout=IDLE_SECONDS_MAX)
        if not (uuid := start.replica_uuids.get(volume.pool.volume_id)):
            raise Unavailable(
                f"the standby has no snapshot of volume {volume.name} yet, so there is nothing to verify",
                remedy="Try again when `pyswarm volume ls --cluster` shows the standby's age.",
            )
        transfer = pb.SnapshotTransfer(operation_id=self._latest().operation_id, volume=_for_peer(volume), uuid=uuid)
        streams = []
        for method in (self._peer.ReadDigest, self._runtime.DigestSnapshot):
            call = method(transfer)
            calls.callback(call.cancel)
            streams.append(aiter(call))
            await next_chunk(streams[-1])
        return RunningDigests(remote=streams[0], local=streams[1])

    async def _request(
        self, kind: "pb.SnapshotRequest.Kind.ValueType", known_uuids: Collection[str], *, is_last: bool = False
    ) -> pb.SnapshotOffer:
        job = self._job_for_peer()
        request = pb.SnapshotRequest(job=job, kind=kind, known_uuids=known_uuids, is_last_round=is_last)
        return await self._peer.RequestSnapshots(request, timeout=IDLE_SECONDS_MAX)

    def _job_for_peer(self) -> pb.VolumeJob:
        job = self._latest()
        return pb.VolumeJob(operation_id=job.operation_id, volumes=map(_for_peer, job.volumes))

    async def _fetch_named(self, volume: pb.JobVolume, offered: pb.OfferedVolume, known_uuids: Collection[str]) -> None:
        """Fetch named snapshots newest first, each as a diff from its successor, so that they share disk space."""
        parent_uuid = offered.uuid
        for snapshot_id in reversed(volume.pool.snapshot_ids):
            if uuid := offered.named_uuids.get(snapshot_id):
                if uuid not in known_uuids:
                    await self._fetch(volume, pb.OfferedVolume(uuid=uuid, parent_uuid=parent_uuid), snapshot_id)
                parent_uuid = uuid

    async def _fetch(self, volume: pb.JobVolume, offered: pb.OfferedVolume, snapshot_id: str = "") -> None:
        """Fall back to a full transfer only if btrfs fails, not if the network does or the pool is full."""
        transfer = pb.SnapshotTransfer(
            operation_id=self._latest().operation_id,
            volume=_for_peer(volume),
            uuid=offered.uuid,
            parent_uuid=offered.parent_uuid,
            size_bytes=offered.size_bytes,
            snapshot_id=snapshot_id,
        )
        for _ in range(INCREMENTAL_ATTEMPTS if transfer.parent_uuid else 0):
            try:
                await self._transfer(transfer)
                return
            except FailedPrecondition as error:
                log.warning("an incremental transfer failed", volume=volume.name, reason=error.message)
        log.info("receiving a full snapshot", volume=volume.name, size_bytes=offered.size_bytes)
        transfer.parent_uuid = ""
        await self._transfer(transfer)

    async def _transfer(self, transfer: pb.SnapshotTransfer) -> None:
        call = self._peer.ReadSnapshot(transfer)
        try:
            await self._pipes.receive(transfer, aiter(call))
        finally:
            call.cancel()


def _for_peer(volume: pb.JobVolume) -> pb.JobVolume:
    return pb.JobVolume(name=volume.name, pool=pb.PoolVolume(volume_id=volume.pool.volume_id, epoch=volume.pool.epoch))
