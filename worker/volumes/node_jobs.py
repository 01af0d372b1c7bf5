"""A native node's volume jobs. Their code (`job_actions.py`) is imported on first use: many nodes never have one."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import cached_property
from typing import TYPE_CHECKING, Any

from pyswarm.common.rpc.client import ManagerPool
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.worker.peer_listener import PeerListener
from pyswarm.worker.volumes.jobs import LatestJob, VolumeJobs, is_pool_job

if TYPE_CHECKING:
    from pyswarm.worker.volumes.job_actions import JobActions


class NodeVolumeJobs:
    """`runtime` is a channel to the node's runtime, which can also open files in `paths.run`."""

    def __init__(
        self,
        *,
        runtime: Any,
        listener: PeerListener,
        paths: NodePaths,
        managers: ManagerPool,
        pull_image: Callable[[str], Awaitable[object]],
    ) -> None:
        self.assigned = VolumeJobs(self._perform, lambda result: self._actions.reports().ReportVolumeJob(result))
        self._runtime = runtime
        self._listener = listener
        self._paths = paths
        self._managers = managers
        self._pull_image = pull_image
        self._uses_pool = asyncio.Event()
        listener.register(lambda server: self._actions.servicer.add_to(server))

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.assigned.run(), name="assigned-volume-jobs")
            await self._uses_pool.wait()
            await self._actions.reporter.run()

    def start_pool_reports(self) -> None:
        """Call if the node has a pool or should have one: an empty report tells the leader that a copy is missing."""
        self._uses_pool.set()

    def begin_shutdown(self) -> None:
        """Have suspended devices stopped, because their tasks could not exit."""
        if self._uses_pool.is_set():
            self._actions.sync.is_shutting_down = True

    async def leave(self) -> None:
        self.assigned.keep_only({})
        if self._uses_pool.is_set():
            await self._actions.leave()

    async def serve_last_rounds(self) -> None:
        if self._uses_pool.is_set():
            await self._actions.source.serve_last_rounds()

    async def _perform(self, latest: LatestJob) -> pb.VolumeJobResult:
        if is_pool_job(latest()):
            self.start_pool_reports()
        return await self._actions.perform(latest)

    @cached_property
    def _actions(self) -> "JobActions":
        from pyswarm.worker.volumes.job_actions import JobActions

        return JobActions(
            runtime=self._runtime,
            listener=self._listener,
            paths=self._paths,
            managers=self._managers,
            pull_image=self._pull_image,
        )
