"""The alert about a full writable layer."""

from lib.worlds.alert_world import AlertWorld

from pyswarm.proto.v1.types_pb2 import LayerUsage


async def test_one_full_layer_raises_the_alert_which_outlasts_a_gap_in_the_samples() -> None:
    world = AlertWorld()
    world.layers = {
        "t0": LayerUsage(used_bytes=1 << 20, limit_bytes=16 << 20, is_full=True),
        "t1": LayerUsage(used_bytes=15 << 20, limit_bytes=16 << 20),
    }
    assert await world.run(90) == {"WritableLayerFull"}
    assert "1MiB / 16MiB (full)" in world.incidents[0].summary
    world.layers, world.unsampled = {}, {"w1"}
    assert await world.run(30) == {"WritableLayerFull"}
    world.unsampled.clear()
    assert await world.run(15) == set()


async def test_a_task_that_failed_before_any_sample_raises_the_alert_for_15_minutes() -> None:
    world = AlertWorld()
    world.crash(layer_full=True)
    assert await world.run(90) == {"WritableLayerFull"}
    await world.run(15 * 60)
    assert await world.run(15) == set()
