"""Disk usage of a node, as its runtime reports it."""

import pytest
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.long]


async def test_layers_containers_and_volumes_have_the_size_of_their_files(host: RuntimeHost) -> None:
    data = types.Mount(type=types.VOLUME, source="data", target="/data", no_copy=True)
    write = "head -c 300000 /dev/zero | tee /home/a > /data/b; ln /data/b /data/c"
    await host.start("writes", "sh", "-c", write, mounts=[data])
    await host.wait("writes")
    usage = await host.stub.GetDiskUsage(pb.GetDiskUsageRequest())
    (image,) = usage.images
    busybox = (host.layer / "bin/busybox").stat().st_size
    assert busybox < sum(usage.layers[layer] for layer in image.layers) < busybox + 100_000
    assert 300_000 < usage.containers["writes"] < 320_000
    assert usage.volumes == {"data": 300_000}
