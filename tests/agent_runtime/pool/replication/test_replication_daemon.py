"""Receive a snapshot in a real runtime daemon."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from lib.runtime.runtime_host import RuntimeHost
from lib.util.timeouts import eventually
from lib.volumes.pool import job_volume, pool_job
from lib.volumes.replication import replication_nodes

from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.proto.v1.volume_jobs_pb2_grpc import VolumeDataStub
from pyswarm.worker.volumes.replication.pipes import SnapshotPipes

pytestmark = [pytest.mark.kernel, pytest.mark.long]


async def test_the_next_daemon_erases_what_a_killed_one_was_receiving(
    host: RuntimeHost, tmp_path_factory: pytest.TempPathFactory
) -> None:
    job, pool, root = pool_job(pb.VolumeJob.PRECOPY), host.paths.runtime / "pool", tmp_path_factory.mktemp("r")
    async with replication_nodes(root, 1) as (source,), open_unix_channel(source.disk.directory / "s") as channel:
        (await source.disk.create(job_volume()) / "file").write_bytes(b"rows" * 1000)
        offer = await source.runtime.OfferSnapshots(pb.SnapshotRequest(job=job, kind=pb.SnapshotRequest.CURRENT), None)
        transfer = pb.SnapshotTransfer(volume=job_volume(), uuid=offer.volumes["data-id"].uuid)
        data = b"".join([chunk.data async for chunk in SnapshotPipes(VolumeDataStub(channel), root).send(transfer)])

    async def chunks(*, kill: bool) -> AsyncIterator[pb.VolumeChunk]:
        yield pb.VolumeChunk(data=data[:-1000])
        if kill:
            await eventually(lambda: any(pool.glob("tmp/*/target/*/file")))
            assert host.daemon is not None
            host.daemon.kill()
            await asyncio.Event().wait()
        yield pb.VolumeChunk(data=data[-1000:])

    await host.volume_data.BeginRound(job)
    with pytest.raises(Unavailable):
        await SnapshotPipes(host.volume_data, root).receive(transfer, chunks(kill=True))
    await host.kill_daemon()
    await host.start_daemon()
    assert not (await host.volume_data.BeginRound(job)).known_uuids
    assert not list(pool.glob("tmp/*"))
    await SnapshotPipes(host.volume_data, root).receive(transfer, chunks(kill=False))
    assert (await host.volume_data.BeginRound(job)).known_uuids == [transfer.uuid]
