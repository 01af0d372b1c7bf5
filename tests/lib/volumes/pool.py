"""A real volume pool on a loop device, without a daemon or containers."""

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from lib.specs.builders import FakeClock

from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.pool.jobs import PoolJobs
from pyswarm.agent_runtime.pool.pool import node_pool
from pyswarm.agent_runtime.pool.snapshots import Snapshotter
from pyswarm.agent_runtime.pool.storage import PoolFile
from pyswarm.agent_runtime.volume.exclusion import ContainerExclusion
from pyswarm.agent_runtime.volume.freeze import Freeze
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.proto.v1 import volume_jobs_pb2 as pb


def job_volume(name: str = "data", copy_id: str = "c1", epoch: int = 1, **fields: Any) -> pb.JobVolume:
    """`fields` are those of JobVolume and of PoolVolume. The volume's id is `NAME-id` by default."""
    pool = {key: fields.pop(key) for key in list(fields) if key in pb.PoolVolume.DESCRIPTOR.fields_by_name}
    pool.setdefault("volume_id", f"{name}-id")
    return pb.JobVolume(name=name, copy_id=copy_id, pool=pb.PoolVolume(epoch=epoch, **pool), **fields)


def pool_job(action: Any, *volumes: pb.JobVolume, operation_id: str = "op1") -> pb.VolumeJob:
    return pb.VolumeJob(id="job", operation_id=operation_id, action=action, volumes=volumes or [job_volume()])


class PoolNode:
    """`local` has the node's `local` volumes. `freezes` lists the volume names of each freeze so far."""

    def __init__(self, directory: Path, tasks: asyncio.TaskGroup) -> None:
        self.directory = directory
        self.local = Volumes(directory / "volumes", lambda: 0.0)
        self.local.prepare()
        self.freezes: list[list[str]] = []
        self._tasks = tasks
        self._start()

    def restart(self) -> None:
        """Forget what a killed daemon forgets. The pool stays mounted."""
        self.pool.close()
        self._start()

    def _start(self) -> None:
        self.pool = node_pool(self.directory, "", self._tasks)
        self.snapshotter = Snapshotter(self.pool, self.frozen, freeze_seconds_max=600)
        no_launcher: Any = None
        exclusion = ContainerExclusion(self.local, Inventory(FakeClock()), no_launcher)
        self.jobs = PoolJobs(self.pool, self.snapshotter, self.local, exclusion)

    @asynccontextmanager
    async def frozen(self, names: Collection[str]) -> AsyncIterator[Freeze]:
        self.freezes.append(sorted(names))
        yield Freeze()

    async def run(self, action: Any, *volumes: pb.JobVolume, operation_id: str = "op1") -> pb.VolumeJobResult:
        return await self.jobs.run(pool_job(action, *volumes, operation_id=operation_id))

    async def create(self, volume: pb.JobVolume) -> Path:
        """Create and activate a volume, and return its active copy."""
        await self.run(pb.VolumeJob.CREATE, volume)
        await self.run(pb.VolumeJob.ACTIVATE, volume)
        return (await self.pool.volume(volume)).active_copy()


@asynccontextmanager
async def open_pool(directory: Path, *, keep: bool = False) -> AsyncIterator[PoolNode]:
    """Yield a node whose pool is created on first use. Afterwards it is unmounted, and deleted unless `keep`."""
    try:
        async with asyncio.TaskGroup() as tasks:
            node = PoolNode(directory, tasks)
            try:
                yield node
            finally:
                node.pool.close()
    finally:
        PoolFile(directory).unmount()
        if not keep:
            (directory / "pool.img").unlink(missing_ok=True)
