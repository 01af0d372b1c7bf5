"""A lab host loses power with its volume pool mounted and a container frozen, as during a snapshot."""

import asyncio

import pytest
from lib.harness.leaks import census
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.util.timeouts import TIMEOUT_SECONDS
from lib.volumes.pool import pool_job

from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob
from pyswarm.proto.v1.volume_jobs_pb2_grpc import VolumeDataStub

pytestmark = pytest.mark.thorough


async def create_copy(host: LabHost) -> None:
    async with open_unix_channel(host.manager_socket.with_name(NodePaths(host.state).runtime_socket.name)) as channel:
        await VolumeDataStub(channel).RunVolumeJob(pool_job(VolumeJob.CREATE), timeout=TIMEOUT_SECONDS)


def test_the_loop_device_goes_with_the_host_and_the_pool_returns():
    with formed_lab(managers=1, workers=0) as lab:
        cluster, host = Cluster(lab), lab.host("m1")
        pool = NodePaths(host.state).runtime / "pool"
        cluster.pyswarm("run", "--detach", "--name", "frozen", cluster.web_image("v1"))
        cluster.pyswarm("container", "pause", "frozen")
        asyncio.run(create_copy(host))
        lab.kill("m1")
        cluster.until(lambda: not any(lab.plan.name in each for each in census()["loop device"]), "the loop device")
        lab.boot("m1")
        cluster.until(lambda: host.run("test", "-d", f"{pool}/volumes", check=False).returncode == 0, "the pool")
