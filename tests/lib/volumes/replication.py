"""Nodes with real pools, runtime servicers and volume jobs, connected by mutual TLS on loopback. No managers."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from lib.pki.certificates import CertificateMaker
from lib.util.ports import free_port
from lib.util.timeouts import eventually
from lib.volumes.pool import PoolNode, job_volume, open_pool

from pyswarm.agent_runtime.volume.servicer import VolumeDataService
from pyswarm.common.node.node_record import NodeRecord
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.rpc.server import serve_unix
from pyswarm.proto.model.states import Role
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.proto.v1.volume_jobs_pb2_grpc import add_VolumeDataServicer_to_server
from pyswarm.worker.peer_listener import PeerListener
from pyswarm.worker.volumes.node_jobs import NodeVolumeJobs


class PoolRuntime(VolumeDataService):
    """`transfers` lists each attempt to receive a snapshot as "full" or "incremental"."""

    def __init__(self, disk: PoolNode) -> None:
        self.disk, self.paths = disk, NodePaths(disk.directory)
        self.transfers: list[str] = []
        self.restart()

    def restart(self) -> None:
        self.disk.restart()
        vars(self).pop("replication", None)
        mounts = SimpleNamespace(pool=self.disk.pool, has_pool=lambda: True)
        parts = SimpleNamespace(pool_mounts=mounts, paths=self.paths)
        vars(self).update(_parts=parts, snapshotter=self.disk.snapshotter, _pool_jobs=self.disk.jobs)

    async def ReceiveSnapshot(self, request: pb.SnapshotTransfer, _context: Any) -> AsyncIterator[pb.VolumeChunk]:
        self.transfers.append("incremental" if request.parent_uuid else "full")
        async for chunk in super().ReceiveSnapshot(request, _context):
            yield chunk


class ReplicationNode:
    def __init__(self, number: int, runtime: PoolRuntime, channel: Any, maker: CertificateMaker, port: int) -> None:
        self.id, self.address, self.runtime, self.disk = f"n{number}", f"127.0.0.{number}", runtime, runtime.disk
        self.images: asyncio.Queue[str] = asyncio.Queue()
        self.report = pb.PoolReport()
        self._results: dict[str, pb.VolumeJobResult] = {}
        self._job_count = 0
        runtime.paths.run.mkdir(parents=True)
        self.certificates = maker.issue(runtime.paths.certificates, self.id, role=Role.WORKER, cluster_id="cluster")
        record = NodeRecord(node_id=self.id, cluster_id="cluster", role=Role.WORKER, listen_addr=self.address)
        self.listener = PeerListener(self.certificates, record, port=port)
        managers: Any = SimpleNamespace(channel=lambda: SimpleNamespace(unary_unary=lambda *_, **__: self._record))
        self.jobs = NodeVolumeJobs(
            runtime=channel, listener=self.listener, paths=runtime.paths, managers=managers, pull_image=self.images.put
        )

    def assign(self, action: Any, *volumes: pb.JobVolume, peer: Any = None, **fields: Any) -> pb.VolumeJob:
        self._job_count += 1
        job = pb.VolumeJob(id=str(self._job_count), action=action, volumes=volumes or [job_volume()], **fields)
        if not job.interval_seconds:
            job.operation_id = job.operation_id or "op1"
        if peer is not None:
            job.peer_node_id, job.peer_address = peer.id, peer.address
        self.jobs.assigned.take({job.id: job})
        return job

    async def error_of(self, action: Any, *volumes: pb.JobVolume, **fields: Any) -> str:
        job = self.assign(action, *volumes, **fields)
        await eventually(lambda: job.id in self._results)
        self.jobs.assigned.forget([job.id])
        return self._results[job.id].error

    async def run(self, action: Any, *volumes: pb.JobVolume, **fields: Any) -> None:
        error = await self.error_of(action, *volumes, **fields)
        assert not error, error

    def path(self, relative: str, name: str = "data") -> Path:
        return self.disk.pool.root / "volumes" / f"{name}-id" / relative

    def internal_snapshots(self, name: str = "data") -> list[Path]:
        return list(self.path("replication", name).glob("*"))

    async def _record(self, message: pb.PoolReport | pb.VolumeJobResult, **_: object) -> None:
        if isinstance(message, pb.PoolReport):
            self.report = message
        else:
            self._results[message.job_id] = message


@asynccontextmanager
async def replication_nodes(root: Path, count: int) -> AsyncIterator[list[ReplicationNode]]:
    """`root` must be short enough for a unix socket."""
    maker, port, nodes = CertificateMaker(), free_port(), []
    async with AsyncExitStack() as stack:
        for number in range(1, count + 1):
            runtime = PoolRuntime(disk := await stack.enter_async_context(open_pool(root / str(number))))
            stack.push_async_callback(_wait_until_idle, disk)
            server = await serve_unix(disk.directory / "s", [partial(add_VolumeDataServicer_to_server, runtime)])
            stack.push_async_callback(server.stop, None)
            channel = await stack.enter_async_context(open_unix_channel(disk.directory / "s"))
            nodes.append(ReplicationNode(number, runtime, channel, maker, port))
        group = await stack.enter_async_context(asyncio.TaskGroup())
        for node in nodes:
            stack.callback(group.create_task(node.jobs.run()).cancel)
        yield nodes


async def _wait_until_idle(disk: PoolNode) -> None:
    """Cancelled calls clean up after their server has stopped."""
    await eventually(lambda: not any((disk.pool.root / "tmp").glob("*")))
    async with disk.pool.locked(each.volume_id for each in await disk.pool.volumes()):
        pass
