"""gRPC servicer of the VolumeData service. `main.py` imports it for the first job."""

from collections.abc import AsyncIterator
from functools import cached_property
from pathlib import Path
from typing import Any

from pyswarm.agent_runtime.components import RuntimeComponents
from pyswarm.agent_runtime.pool.devices.jobs import DeviceJobs
from pyswarm.agent_runtime.pool.devices.reconciler import DeviceReconciler
from pyswarm.agent_runtime.pool.devices.reports import DeviceReports
from pyswarm.agent_runtime.pool.devices.users import DeviceUsers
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
from pyswarm.agent_runtime.volume.points.jobs import PointJobs
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import path_exists
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.paths import DEVICES_DIRECTORY
from pyswarm.proto.v1 import runtime_pb2, volume_jobs_pb2_grpc
from pyswarm.proto.v1 import volume_jobs_pb2 as pb

log = get_logger(__name__)


class VolumeDataService(volume_jobs_pb2_grpc.VolumeDataServicer):
    def __init__(self, parts: RuntimeComponents, restic_cache: Path) -> None:
        self._parts = parts
        self._restic_cache = restic_cache

    async def RunVolumeJob(self, request: pb.VolumeJob, _context: Any) -> pb.VolumeJobResult:
        is_in_pool = any(volume.HasField("pool") for volume in request.volumes)
        if has_devices := self._has_devices() and is_in_pool:
            await self._device_jobs.before(request)
        match request.action:
            case pb.VolumeJob.BACKUP:
                result = await self._backups.backup(request)
            case pb.VolumeJob.VERIFY:
                result = await self._backups.verify(request)
            case pb.VolumeJob.POINT:
                result = await self._points.take(request)
            case pb.VolumeJob.FETCH if request.skips_unchanged and await self._points.are_unchanged(request):
                result = pb.VolumeJobResult(is_unchanged=True)
            case pb.VolumeJob.FETCH if not any(volume.source_copy_id for volume in request.volumes):
                result = await self._backups.fetch(request)
            case pb.VolumeJob.PROMOTE | pb.VolumeJob.DROP_REPLICA:
                result = await self.replication.run(request)
            case _ if is_in_pool:
                result = await self._pool_jobs.run(request)
            case _:
                result = await self._jobs.run(request)
        if has_devices:
            await self._device_jobs.after(request)
        result.job_id = request.id
        return result

    async def InspectPool(self, _request: pb.InspectPoolRequest, _context: Any) -> pb.PoolReport:
        report = await self.replication.report() if self._parts.pool_mounts.has_pool() else pb.PoolReport()
        if self._has_devices() and not report.error:
            await self._device_reports.add_to(report)
        return report

    async def ReconcileDevice(self, request: pb.ReconcileDeviceRequest, _context: Any) -> pb.ReconcileDeviceResponse:
        return await self._reconciler.reconcile(request)

    async def StopDevices(self, _request: pb.StopDevicesRequest, _context: Any) -> pb.StopDevicesResponse:
        await self.stop_devices()
        return pb.StopDevicesResponse()

    async def stop_devices(self) -> None:
        """Stop all devices. That kills the containers of a suspended one, which cannot exit."""
        for device in self.pool.devices.all() if self._has_devices() else ():
            try:
                await self._reconciler.stop(device)
            except SwarmError as error:
                log.error("failed to stop a volume's device", reason=error.message)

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

    def _has_devices(self) -> bool:
        return path_exists(self._parts.paths.runtime / DEVICES_DIRECTORY)

    @cached_property
    def _exclusion(self) -> ContainerExclusion:
        return ContainerExclusion(self._parts.volumes, self._parts.inventory, self._parts.launcher)

    @cached_property
    def _pool_jobs(self) -> PoolJobs:
        return PoolJobs(self.pool, self.snapshotter, self._parts.volumes, self._exclusion)

    @cached_property
    def _reconciler(self) -> DeviceReconciler:
        parts = self._parts
        users = DeviceUsers(parts.inventory, parts.cgroups, self._exclusion, Path(parts.host.pool_links))
        return DeviceReconciler(self.pool.devices, users, self.pool.tasks)

    @cached_property
    def _device_jobs(self) -> DeviceJobs:
        return DeviceJobs(self.pool, self._reconciler)

    @cached_property
    def _device_reports(self) -> DeviceReports:
        return DeviceReports(self.pool.devices, self._reconciler, self.pool.tasks)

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
    def _points(self) -> PointJobs:
        return PointJobs(self._parts, self._copies, self._freezer.frozen)

    @cached_property
    def _jobs(self) -> CopyJobs:
        return CopyJobs(self._parts.volumes, self._copies, self._parts.inventory, self._parts.launcher)
