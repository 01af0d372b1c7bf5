"""`standby: sync`: a primary whose disk hangs stays ready, but reports no pool, ends no job and stops no task."""

import pytest
from lib.worlds.pool_world import database
from lib.worlds.sync_world import SYNC, SyncWorld, in_sync
from lib.worlds.volume_world import mounting
from msgspec.structs import replace

from pyswarm.manager.core.volumes.cluster_users import is_fenced
from pyswarm.manager.features.alerts.predicates.volumes import volume_alerts
from pyswarm.manager.features.volumes.cluster.requests import fail_over
from pyswarm.manager.features.volumes.requests import back_up
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.conditions import DISK_FULL, DISK_UNRESPONSIVE, NodeCondition
from pyswarm.proto.model.spec import Mount, MountType, mounts_of
from pyswarm.proto.v1.volume_jobs_pb2 import ArbitrationRequest

pytestmark = pytest.mark.long


def raise_condition(world: SyncWorld, node_id: str, type: str = DISK_UNRESPONSIVE) -> None:
    node = world.snapshot.node(node_id)
    conditions = (NodeCondition(type, since=world.now),)
    world.apply([Update(replace(node, status=replace(node.status, conditions=conditions)))])


def hang_primary(world: SyncWorld) -> None:
    agent_step = world._agent_step
    world._agent_step = lambda task: task.node_id != "n1" and agent_step(task)
    world.is_working = lambda node_id: node_id != "n1"
    raise_condition(world, "n1")


@pytest.mark.parametrize("is_backing_up", [False, True])
def test_the_standby_takes_over(is_backing_up: bool):
    world = in_sync(backup="offsite")
    world.steps()
    backup_id = world.start(back_up, target="", is_live=False) if is_backing_up else ""
    hang_primary(world)
    began_at = world.now
    world.until(lambda: "n2" in world.task_nodes())
    assert world.now - began_at < 30
    assert world.data() == [1]
    assert not backup_id or world.operation(backup_id).error == "the disk of node n1 does not respond"


@pytest.mark.parametrize("case", ["fenced", "disk works", "not failed over", "no device", "no volume", "shared folder"])
def test_a_replacement_waits_for_the_old_task_unless_that_can_write_nothing(case: str):
    world = SyncWorld()
    mounts = mounts_of(database("pg", **{} if case == "no device" else SYNC).task_template)
    shared = [Mount(MountType.BIND, "/mnt/shared", "/shared")] if case == "shared folder" else []
    world.create(mounting(*() if case == "no volume" else mounts, *shared))
    world.until(lambda: world.running("db"))
    (task,) = world.running("db")
    if case != "disk works":
        raise_condition(world, task.node_id)
    if case not in ("not failed over", "no volume"):
        world.apply([Update(replace(world.volume(), node_id="n2"))])
    assert is_fenced(world.snapshot, task) == (case == "fenced")


def test_with_manual_failover_an_alert_names_the_disk_and_the_command():
    world = in_sync(failover="manual")
    hang_primary(world)
    world.steps()
    alerts = volume_alerts(world.snapshot, world.reports, now=world.now)
    (alert,) = (each for each in alerts if isinstance(each, Alert))
    assert alert.rule == "PyswarmVolumeUnavailable"
    assert "disk of its node n1 does not respond" in alert.cause
    assert "pyswarm volume failover pg" in alert.remedy

    world.perform(fail_over, pools=world.reports)
    assert (world.pair, world.data()) == (("n2", "n1"), [1])


@pytest.mark.parametrize("case", ["both hang", "behind", "only full"])
def test_the_volume_stays_and_no_failover_is_advised(case: str):
    world = in_sync()
    epoch = world.cluster.epoch
    if case == "both hang":
        raise_condition(world, "n2")
    elif case == "behind":
        world.ask("n1", ArbitrationRequest.CONTINUE_ALONE)
    if case == "only full":
        raise_condition(world, "n1", DISK_FULL)
    else:
        hang_primary(world)
    world.steps()
    assert world.cluster.epoch == epoch
    assert "failover" not in world.problems()
