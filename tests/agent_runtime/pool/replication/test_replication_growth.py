"""The size of an increment is unknown beforehand, so the receiver's pool must grow while the stream arrives."""

import asyncio
import filecmp
import os

import pytest
from lib.volumes.pool import job_volume
from lib.volumes.replication import replication_nodes

from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob as Job

pytestmark = [pytest.mark.kernel, pytest.mark.long]


async def test_an_increment_larger_than_the_pool_needs_one_attempt(tmp_path_factory: pytest.TempPathFactory) -> None:
    async with replication_nodes(tmp_path_factory.mktemp("r"), 2) as (source, receiver):
        original = await source.disk.create(job_volume()) / "large"
        source.assign(Job.SERVE, peer=receiver)
        await receiver.run(Job.PRECOPY, peer=source)
        size_bytes, block = receiver.disk.pool.storage.space().size_bytes + (64 << 20), os.urandom(1 << 20)
        await source.disk.pool.ensure_space(size_bytes)
        with original.open("wb") as file:
            await asyncio.to_thread(file.writelines, [block] * (size_bytes // len(block)))
        await source.run(Job.SEAL)
        await receiver.run(Job.RECEIVE, peer=source)
        assert receiver.runtime.transfers == ["full", "incremental"]
        assert await asyncio.to_thread(filecmp.cmp, original, receiver.path("copies/c1/large"), shallow=False)
