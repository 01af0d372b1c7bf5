"""A replica that fails over without its volume leaves a pointer to the old copy."""

from lib.worlds.volume_world import FAILS_OVER, LOCAL, VolumeWorld, mounting

from pyswarm.common.rules.storage.kept_files import ALERT_SECONDS
from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.features.alerts.predicates.left_data import left_data_alerts
from pyswarm.proto.model.data_locations import DataLocation


def alerts(world: VolumeWorld, *, seconds_later: float = 0.0) -> list:
    changed_at = max(location.updated_at for location in world.snapshot.all(DataLocation))
    return list(filter(None, left_data_alerts(world.snapshot, changed_at + seconds_later)))


def test_an_alert_and_why_name_the_copy_that_a_replica_has_left():
    world = VolumeWorld()
    world.run(mounting(LOCAL, labels=FAILS_OVER))
    assert (world.nodes_of("db"), alerts(world)) == (["n1"], [])

    world.kill("n1")
    world.run_for(30)
    (alert,) = alerts(world)
    assert "volume pg on node n1" in alert.summary
    assert "pyswarm volume inspect pg" in alert.remedy

    assert not alerts(world, seconds_later=ALERT_SECONDS)
    assert "volume pg on node n1" in repr(explain(world.snapshot, "db", []))
