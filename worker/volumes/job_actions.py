"""Do the work of one volume job: serve a move's destination, receive from its source, or call the runtime."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn, TypeVar

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import Unavailable, Unreachable
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.proto.v1 import volume_jobs_pb2_grpc as pb_grpc
from pyswarm.worker.peer_listener import PeerListener
from pyswarm.worker.volumes.latest_job import LatestJob
from pyswarm.worker.volumes.receiver import VolumeReceiver

log = get_logger(__name__)

T = TypeVar("T")

RETRY_SECONDS: Final = 0.25
BUSY_SECONDS_MAX: Final = 60.0
"""How long the runtime may respond that it cannot do a job yet, because a container is still stopping."""
JOB_SECONDS: Final = 365 * 86400.0
"""Overrides a call's default deadline. A job lasts until the managers withdraw it."""


class JobActions:
    """`runtime` is a channel to this node's runtime. `served_jobs` is shared with `VolumePeerServicer`."""

    def __init__(
        self, runtime: Any, listener: PeerListener, certificates: Path, served_jobs: dict[str, pb.VolumeJob]
    ) -> None:
        self._runtime: pb_grpc.VolumeDataAsyncStub = pb_grpc.VolumeDataStub(runtime)
        self._listener = listener
        self._certificates = certificates
        self._served_jobs = served_jobs

    async def perform(self, latest: LatestJob) -> pb.VolumeJobResult:
        """Raises SwarmError."""
        job = latest()
        if job.action == pb.VolumeJob.SERVE:
            await self._serve(job)
        if job.action == pb.VolumeJob.RECEIVE:
            receiver = VolumeReceiver(self._runtime, self._certificates, latest, port=self._listener.port)
            results = [await with_runtime_retries(partial(receiver.receive, volume)) for volume in job.volumes]
            return pb.VolumeJobResult(volumes=results)
        return await with_runtime_retries(lambda: self._runtime.RunVolumeJob(latest(), timeout=JOB_SECONDS))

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
