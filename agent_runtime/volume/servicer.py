"""gRPC servicer of the VolumeData service. `main.py` imports it for the first job."""

from collections.abc import AsyncIterator
from functools import cached_property
from pathlib import Path
from typing import Any

from pyswarm.agent_runtime.components import RuntimeComponents
from pyswarm.agent_runtime.pool.jobs import PoolJobs
from pyswarm.agent_runtime.pool.pool import Pool
from pyswarm.agent_runtime.pool.replication.jobs import ReplicationJobs
from pyswarm.agent_runtime.pool.snapshots import Snapshotter
from pyswarm.agent_runtime.volume.backup.jobs import VolumeBackups
from pyswarm.agent_runtime.volume.copies.jobs import CopyJobs
from pyswarm.agent_runtime.volume.copies.store import VolumeCopies
from pyswarm.agent_runtime.volume.exclusion import ContainerExclusion
from pyswarm.agent_runtime.volume.freeze import VolumeFreezer
from pyswarm.agent_runtime.volume.merge.merger import FolderMerger
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.v1 import runtime_pb2, volume_jobs_pb2_grpc
from pyswarm.proto.v1 import volume_jobs_pb2 as pb


class VolumeDataService(volume_jobs_pb2_grpc.VolumeDataServicer):
    def __init__(self, parts: RuntimeComponents, restic_cache: Path) -> None:
        self._parts = parts
        self._restic_cache = restic_cache

    async def RunVolumeJob(self, request: pb.VolumeJob, _context: Any) -> pb.VolumeJobResult:
        match request.action:
            case pb.VolumeJob.BACKUP:
                result = await self._backups.backup(request)
            case pb.VolumeJob.VERIFY:
                result = await self._backups.verify(request)
            case pb.VolumeJob.FETCH if not any(volume.source_copy_id for volume in request.volumes):
                result = await self._backups.fetch(request)
            case pb.VolumeJob.PROMOTE | pb.VolumeJob.DROP_REPLICA:
                result = await self.replication.run(request)
            case _ if any(volume.HasField("pool") for volume in request.volumes):
                result = await self._pool_jobs.run(request)
            case _:
                result = await self._jobs.run(request)
        result.job_id = request.id
        return result

    async def InspectPool(self, _request: pb.InspectPoolRequest, _context: Any) -> pb.PoolReport:
        return await self.replication.report() if self._parts.pool_mounts.has_pool() else pb.PoolReport()

    async def MergeFolders(
        self, request: runtime_pb2.MergeFoldersRequest, _context: Any
    ) -> runtime_pb2.MergeFoldersResponse:
        await self._merger.merge(request.container_id, request.since)
        return runtime_pb2.MergeFoldersResponse()

    async def QueryFolder(self, request: runtime_pb2.FolderQuery, _context: Any) -> runtime_pb2.FolderStatus:
        return await self._merger.inspect(request)

    def ExportVolume(self, request: pb.ExportVolumeRequest, _context: Any) -> AsyncIterator[pb.VolumeChunk]:
        return self._jobs.export(request)

    async def ImportVolume(self, request_iterator: AsyncIterator[pb.VolumeChunk], _context: Any) -> pb.JobVolumeResult:
        return await self._jobs.receive(aiter(request_iterator))

    async def BeginRound(self, request: pb.VolumeJob, _context: Any) -> pb.RoundStart:
        return await self.replication.begin_round(request)

    async def OfferSnapshots(self, request: pb.SnapshotRequest, _context: Any) -> pb.SnapshotOffer:
        return await self.replication.offers.offer(request)

    def SendSnapshot(self, request: pb.SnapshotTransfer, _context: Any) -> AsyncIterator[pb.VolumeChunk]:
        return self.replication.streams.send(request)

    def ReceiveSnapshot(self, request: pb.SnapshotTransfer, _context: Any) -> AsyncIterator[pb.VolumeChunk]:
        return self.replication.streams.receive(request)

    async def CommitRound(self, request: pb.CommitRoundRequest, _context: Any) -> pb.VolumeJobResult:
        return await self.replication.commit_round(request)

    def DigestSnapshot(self, request: pb.SnapshotTransfer, _context: Any) -> AsyncIterator[pb.VolumeChunk]:
        return self.replication.streams.digest(request)

    @property
    def pool(self) -> Pool:
        return self._parts.pool_mounts.pool

    @cached_property
    def snapshotter(self) -> Snapshotter:
        return Snapshotter(self.pool, self._freezer.frozen)

    @cached_property
    def replication(self) -> ReplicationJobs:
        return ReplicationJobs(self.pool, self.snapshotter)

    @cached_property
    def _pool_jobs(self) -> PoolJobs:
        parts = self._parts
        exclusion = ContainerExclusion(parts.volumes, parts.inventory, parts.launcher)
        return PoolJobs(self.pool, self.snapshotter, parts.volumes, exclusion)

    @cached_property
    def _freezer(self) -> VolumeFreezer:
        return VolumeFreezer(self._parts)

    @cached_property
    def _merger(self) -> FolderMerger:
        return FolderMerger(self._parts, self._freezer)

    @cached_property
    def _copies(self) -> VolumeCopies:
        return VolumeCopies(self._parts.volumes, SYSTEM_CLOCK.now)

    @cached_property
    def _backups(self) -> VolumeBackups:
        return VolumeBackups(
            self._parts.volumes,
            self._copies,
            self._freezer.frozen,
            self._restic_cache,
            pool=self.pool,
            snapshotter=self.snapshotter,
        )

    @cached_property
    def _jobs(self) -> CopyJobs:
        return CopyJobs(self._parts.volumes, self._copies, self._parts.inventory, self._parts.launcher)
