"""Connect a native node's volume jobs to its runtime, its peers and the managers. Parts are imported on first use."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pyswarm.common.rpc.client import ManagerPool
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.worker.peer_listener import PeerListener
from pyswarm.worker.volumes.jobs import VolumeJobs, is_pool_job
from pyswarm.worker.volumes.latest_job import LatestJob

if TYPE_CHECKING:
    from pyswarm.proto.v1.volume_jobs_pb2_grpc import VolumeDataAsyncStub, VolumeReportsAsyncStub
    from pyswarm.worker.volumes.replication.pipes import SnapshotPipes
    from pyswarm.worker.volumes.replication.puller import SnapshotPuller
    from pyswarm.worker.volumes.replication.reporter import PoolReporter
    from pyswarm.worker.volumes.replication.source import SnapshotSource


class NodeVolumeJobs:
    """`runtime` is a channel to the node's runtime, which can also open files in `run_directory`."""

    def __init__(
        self,
        *,
        runtime: Any,
        listener: PeerListener,
        certificates: Path,
        managers: ManagerPool,
        run_directory: Path,
        pull_image: Callable[[str], Awaitable[object]],
    ) -> None:
        self.assigned = VolumeJobs(self._perform, lambda result: self._reports().ReportVolumeJob(result))
        self._channel = runtime
        self._listener = listener
        self._certificates = certificates
        self._managers = managers
        self._run_directory = run_directory
        self._pull_image = pull_image
        self._served_local_jobs: dict[str, pb.VolumeJob] = {}
        self._uses_pool = asyncio.Event()
        listener.register(self._add_servicer)

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.assigned.run(), name="assigned-volume-jobs")
            await self._uses_pool.wait()
            await self._reporter.run()

    def start_pool_reports(self) -> None:
        """Call if the node has a pool or should have one: an empty report tells the leader that a copy is missing."""
        self._uses_pool.set()

    async def serve_last_rounds(self) -> None:
        if self._uses_pool.is_set():
            await self._source.serve_last_rounds()

    async def _perform(self, latest: LatestJob) -> pb.VolumeJobResult:
        from pyswarm.worker.volumes.job_actions import JobActions

        if is_pool_job(latest()):
            self.start_pool_reports()
            match latest().action:
                case pb.VolumeJob.SERVE:
                    await self._source.serve(latest)
                case pb.VolumeJob.REPLICATE:
                    await self._puller.replicate(latest)
                case pb.VolumeJob.PRECOPY:
                    return await self._puller.precopy(latest, self._pull_image)
                case pb.VolumeJob.RECEIVE:
                    return await self._puller.receive(latest)
                case pb.VolumeJob.COMPARE:
                    return await self._puller.compare(latest)
        actions = JobActions(self._channel, self._listener, self._certificates, self._served_local_jobs)
        result = await actions.perform(latest)
        if latest().action == pb.VolumeJob.DROP_REPLICA:
            self._reporter.report_soon()
        return result

    def _add_servicer(self, server: Any) -> None:
        from pyswarm.worker.volumes.peer_servicer import VolumePeerServicer

        VolumePeerServicer(self._channel, self._served_local_jobs, lambda: self._source).add_to(server)

    def _reports(self) -> "VolumeReportsAsyncStub":
        from pyswarm.proto.v1.volume_jobs_pb2_grpc import VolumeReportsStub

        return VolumeReportsStub(self._managers.channel())

    @cached_property
    def _runtime(self) -> "VolumeDataAsyncStub":
        from pyswarm.proto.v1.volume_jobs_pb2_grpc import VolumeDataStub

        stub: VolumeDataAsyncStub = VolumeDataStub(self._channel)
        return stub

    @cached_property
    def _reporter(self) -> "PoolReporter":
        from pyswarm.worker.volumes.replication.reporter import SEND_SECONDS_MAX, PoolReporter

        return PoolReporter(self._runtime, lambda report: self._reports().ReportPool(report, timeout=SEND_SECONDS_MAX))

    @cached_property
    def _pipes(self) -> "SnapshotPipes":
        from pyswarm.worker.volumes.replication.pipes import SnapshotPipes

        return SnapshotPipes(self._runtime, self._run_directory)

    @cached_property
    def _source(self) -> "SnapshotSource":
        from pyswarm.worker.volumes.replication.source import SnapshotSource

        return SnapshotSource(self._runtime, self._pipes, self._listener)

    @cached_property
    def _puller(self) -> "SnapshotPuller":
        from pyswarm.worker.volumes.replication.puller import SnapshotPuller

        return SnapshotPuller(
            self._runtime, self._pipes, self._reporter, certificates=self._certificates, port=self._listener.port
        )
