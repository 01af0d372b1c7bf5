"""Alerts for a daemon's memory and open files."""

from lib.specs.builders import a_node
from lib.worlds.alert_world import AlertWorld
from msgspec.structs import replace

from pyswarm.manager.features.usage.samples import daemon_memory_threshold, decode_sample
from pyswarm.proto.v1.usage_pb2 import NodeSample

GIB = 1 << 30


async def test_a_growing_daemon_fires_and_outlasts_a_silent_pyswarmd():
    world = AlertWorld()
    world.report_daemon(memory_mib=393)
    assert await world.run(600) == set(), "a large pull must not raise it"
    await world.run(330)
    (alert,) = world.incidents
    assert alert.headline.startswith("pyswarm-runtime on node w1 uses more memory")
    assert ("393MiB" in alert.cause, alert.command) == (True, "pyswarm node stats --daemons w1")
    world.daemons.clear()
    await world.run(30)
    assert world.firing == {"DaemonMemoryHigh"}
    world.report_daemon()
    assert await world.run(15) == set()


def test_raising_the_reserve_raises_the_threshold():
    node = a_node("w1")
    total = replace(node.description.resources, memory_bytes=8 * GIB)
    description = replace(node.description, resources=total, allocatable=replace(total, memory_bytes=6 * GIB))
    assert daemon_memory_threshold(replace(node, description=description)) == 2 * GIB


def test_the_leader_rejects_a_sample_with_more_daemons_than_a_node_has():
    def sample(count: int) -> bytes:
        figures = {"pid": 4_000_000, "memory_bytes": 64 * GIB, "open_files": GIB, "open_files_limit": GIB}
        return NodeSample(machine={"daemons": [{"name": "pyswarm-floating", **figures}] * count}).SerializeToString()

    assert len(decode_sample(sample(12)).machine.daemons) == 12
    assert decode_sample(sample(100)) is None
