"""Do the work of one volume job: serve or receive a move, replicate a cluster volume, or call the runtime."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, NoReturn, TypeVar

from pyswarm.common.log import get_logger
from pyswarm.common.rpc.client import ManagerPool
from pyswarm.common.specs.storage.volume_options import LOCAL
from pyswarm.proto.errors import FailedPrecondition, Unavailable, Unreachable
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import runtime_pb2, runtime_pb2_grpc
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.proto.v1 import volume_jobs_pb2_grpc as pb_grpc
from pyswarm.worker.peer_listener import PeerListener
from pyswarm.worker.volumes.jobs import LatestJob, is_pool_job
from pyswarm.worker.volumes.peer_servicer import VolumePeerServicer
from pyswarm.worker.volumes.receiver import VolumeReceiver
from pyswarm.worker.volumes.replication.pipes import SnapshotPipes
from pyswarm.worker.volumes.replication.puller import SnapshotPuller, pull_images
from pyswarm.worker.volumes.replication.reporter import SEND_SECONDS_MAX, PoolReporter
from pyswarm.worker.volumes.replication.source import SnapshotSource
from pyswarm.worker.volumes.sync.jobs import ARBITRATION_SECONDS, SyncJobs, keep_images_pulled, leave_devices
from pyswarm.worker.volumes.sync.tunnel import SyncTunnel

log = get_logger(__name__)

T = TypeVar("T")

RETRY_SECONDS: Final = 0.25
BUSY_SECONDS_MAX: Final = 60.0
"""How long the runtime may respond that it cannot do a job yet, because a container is still stopping."""
JOB_SECONDS: Final = 365 * 86400.0
"""Overrides a call's default deadline. A job lasts until the managers withdraw it."""


class JobActions:
    """The arguments are those of `NodeVolumeJobs`."""

    def __init__(
        self,
        *,
        runtime: Any,
        listener: PeerListener,
        paths: NodePaths,
        managers: ManagerPool,
        pull_image: Callable[[str], Awaitable[object]],
    ) -> None:
        self._runtime: pb_grpc.VolumeDataAsyncStub = pb_grpc.VolumeDataStub(runtime)
        self._volumes: runtime_pb2_grpc.RuntimeAsyncStub = runtime_pb2_grpc.RuntimeStub(runtime)
        self._listener = listener
        self._paths = paths
        self._managers = managers
        self._pull_image = pull_image
        self._served_jobs: dict[str, pb.VolumeJob] = {}
        pipes = SnapshotPipes(self._runtime, paths.run)
        self.reporter = PoolReporter(self._runtime, self._send_pool_report)
        self._tunnel = SyncTunnel(paths, listener.port)
        self.sync = SyncJobs(
            self._runtime,
            lambda request: self.reports().ArbitrateDevice(request, timeout=ARBITRATION_SECONDS),
            self.reporter,
            self._tunnel,
        )
        self.source = SnapshotSource(self._runtime, pipes, listener)
        self._puller = SnapshotPuller(
            self._runtime, pipes, self.reporter, certificates=paths.certificates, port=listener.port
        )
        self.servicer = VolumePeerServicer(runtime, self._served_jobs, self.source)

    def reports(self) -> "pb_grpc.VolumeReportsAsyncStub":
        return pb_grpc.VolumeReportsStub(self._managers.channel())

    async def perform(self, latest: LatestJob) -> pb.VolumeJobResult:
        """Raises SwarmError."""
        job = latest()
        if is_pool_job(job):
            match job.action:
                case pb.VolumeJob.SERVE:
                    await self.source.serve(latest)
                case pb.VolumeJob.REPLICATE:
                    await self._puller.replicate(latest)
                case pb.VolumeJob.SYNC:
                    async with asyncio.TaskGroup() as tasks:
                        tasks.create_task(keep_images_pulled(latest, self._pull_image))
                        await self.sync.follow(latest)
                case pb.VolumeJob.PRECOPY if job.volumes[0].pool.device_id:
                    await pull_images(latest, self._pull_image)
                    await self.sync.wait_until_in_sync(job)
                    return pb.VolumeJobResult()
                case pb.VolumeJob.PRECOPY:
                    return await self._puller.precopy(latest, self._pull_image)
                case pb.VolumeJob.RECEIVE:
                    return await self._puller.receive(latest)
                case pb.VolumeJob.COMPARE:
                    return await self._puller.compare(latest)
        if job.action == pb.VolumeJob.PRECOPY:
            await pull_images(latest, self._pull_image)
            return pb.VolumeJobResult()
        if job.action == pb.VolumeJob.SERVE:
            await self._serve(job)
        if job.action == pb.VolumeJob.RECEIVE:
            receiver = VolumeReceiver(self._runtime, self._paths.certificates, latest, port=self._listener.port)
            results = [await with_runtime_retries(partial(receiver.receive, volume)) for volume in job.volumes]
            return pb.VolumeJobResult(volumes=results)
        try:
            result = await with_runtime_retries(lambda: self._runtime.RunVolumeJob(latest(), timeout=JOB_SECONDS))
        except FailedPrecondition as error:
            if job.action != pb.VolumeJob.BACKUP or is_pool_job(job):
                raise
            mounted = await self._mounted_volumes(job)
            return pb.VolumeJobResult(error=error.message, remedy=error.remedy, mounted_volumes=mounted)
        if job.action == pb.VolumeJob.DROP_REPLICA:
            self.reporter.report_soon()
        return result

    async def leave(self) -> None:
        await leave_devices(self._paths, self._runtime, self._tunnel)

    async def _mounted_volumes(self, job: pb.VolumeJob) -> list[str]:
        """The managers take a volume for a directory if it was created on this node, and is mounted by name only."""
        listed = await self._volumes.ListVolumes(runtime_pb2.ListVolumesRequest())
        mounted = {volume.name for volume in listed.volumes if volume.options or volume.driver not in ("", LOCAL)}
        return [volume.name for volume in job.volumes if volume.name in mounted]

    async def _send_pool_report(self, report: pb.PoolReport) -> None:
        await self.sync.close_unused_links(report)
        await self.reports().ReportPool(report, timeout=SEND_SECONDS_MAX)

    async def _serve(self, job: pb.VolumeJob) -> NoReturn:
        """Serve until cancelled."""
        self._served_jobs[job.operation_id] = job
        try:
            await self._listener.acquire(job.id)
            while True:
                await asyncio.Event().wait()
        finally:
            del self._served_jobs[job.operation_id]
            await self._listener.release(job.id)


async def with_runtime_retries(call: Callable[[], Awaitable[T]]) -> T:
    """Repeat a call for as long as the runtime is unreachable, and for a while if it is otherwise Unavailable."""
    now = asyncio.get_running_loop().time
    busy_since: float | None = None
    last_error = ""
    while True:
        try:
            return await call()
        except Unavailable as error:
            if isinstance(error, Unreachable):
                busy_since = None
            elif busy_since is None:
                busy_since = now()
            elif now() - busy_since >= BUSY_SECONDS_MAX:
                raise
            if error.message != last_error:
                log.info("a volume job is waiting for the runtime", reason=error.message)
            last_error = error.message
        await asyncio.sleep(RETRY_SECONDS)
