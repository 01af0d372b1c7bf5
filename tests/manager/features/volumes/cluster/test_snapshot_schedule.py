"""Scheduled snapshots of cluster volumes: when they are taken, which expire, and how failures are reported."""

import pytest
from lib.worlds.pool_world import PoolWorld, database
from msgspec.structs import replace

from pyswarm.common.specs.storage.cluster_volumes import cluster_options
from pyswarm.manager.core.volumes.cluster_state import cluster_of
from pyswarm.manager.features.volumes.cluster.requests import fail_over, take_snapshot, update
from pyswarm.manager.features.volumes.requests import move
from pyswarm.manager.features.volumes.restore.request import restore
from pyswarm.manager.store.changes import Update
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob

pytestmark = pytest.mark.long

HOUR = 3600


def running(*others: str, keep: str = "last=2", schedule: str = "@hourly", **options: str) -> PoolWorld:
    """Return a world in which volume pg is on n1, just after a full hour. A standby is on n2."""
    world = PoolWorld()
    world.clock.advance(HOUR - world.now % HOUR)
    world.create(database("pg", *others, snapshot_schedule=schedule, snapshot_keep=keep, **options))
    world.until(lambda: world.running("db"))
    world.steps()
    return world


def pass_hours(world: PoolWorld, count: int) -> None:
    """Each hour adds the next number to the data."""
    for _ in range(count):
        world.data().append(len(world.data()) + 1)
        world.steps(after_seconds=HOUR - world.now % HOUR)


def last_writes(world: PoolWorld, node_id: str = "n1") -> list[int]:
    return sorted(max(writes, default=0) for writes in world.on(node_id).snapshots.values())


def change(world: PoolWorld, **options: str) -> None:
    options = {key.replace("_", "-"): value for key, value in options.items()}
    world.apply(update(world.snapshot, world.volume(), options, now=world.now).changes)


def test_a_set_gets_snapshots_of_one_moment_and_the_oldest_expire_on_all_nodes():
    world = running("wal", standby="10s")
    assert (world.cluster.snapshots, world.status().next_snapshot_at) == ((), world.now + HOUR - world.now % HOUR)
    pass_hours(world, 4)
    assert (last_writes(world), last_writes(world, "n2")) == ([3, 4], [3, 4])
    assert world.cluster.snapshots == cluster_of(world.volume("wal")).snapshots
    assert [action for action, _ in world.events].count("discard") == 4
    world.perform(restore, id=world.cluster.snapshots[0].id)
    assert world.data() == [1, 2, 3]


def test_snapshots_that_a_user_took_never_expire_and_have_a_limit_of_their_own():
    world = running(keep="last=3")
    pass_hours(world, 3)
    for _ in range(16):
        world.start(take_snapshot, label="")
        world.step()
    with pytest.raises(FailedPrecondition, match="16 snapshots"):
        world.start(take_snapshot, label="")
    pass_hours(world, 3)
    assert last_writes(world) == [*[3] * 16, 4, 5, 6]
    assert len(world.cluster.snapshots) == 19


def test_periods_are_kept_as_for_backups():
    world = running(keep="last=1,daily=2")
    for _ in range(3):
        world.clock.advance(24 * HOUR - world.now % (24 * HOUR))
        pass_hours(world, 2)
    assert last_writes(world) == [4, 6]


def test_missed_times_cause_one_snapshot():
    world = running(keep="last=9")
    world.steps(after_seconds=10 * HOUR)
    assert len(world.cluster.snapshots) == 1


def test_a_clock_that_is_set_back_does_not_stop_the_schedule():
    world = running()
    world.apply([Update(replace(world.volume(), cluster=replace(world.cluster, snapshot_attempted_at=2 * world.now)))])
    pass_hours(world, 2)
    assert last_writes(world) == [1, 2]


def test_without_a_schedule_the_snapshots_stay():
    world = running(keep="last=3")
    pass_hours(world, 3)
    change(world, snapshot_schedule="off", snapshot_keep="last=1")
    pass_hours(world, 2)
    assert (last_writes(world), world.status().next_snapshot_at) == ([1, 2, 3], 0)


def test_nothing_expires_unless_the_primary_reports_the_snapshots_that_stay():
    world = running(keep="last=3", standby="10s")
    pass_hours(world, 3)
    world.kill("n1")
    change(world, snapshot_keep="last=1")
    world.steps(after_seconds=5 * HOUR)
    assert last_writes(world, "n2") == [1, 2, 3]
    assert [problem.kind for problem in world.status().problems] == ["unavailable"]


def test_a_failover_keeps_the_snapshots_that_did_not_reach_the_standby():
    world = running(keep="last=3", standby="10s")
    pass_hours(world, 1)
    world.failing = {VolumeJob.REPLICATE}
    pass_hours(world, 2)
    world.kill("n1")
    change(world, snapshot_keep="last=1")
    world.perform(fail_over, pools=world.reports)
    world.reconnect("n1")
    world.steps()
    assert (last_writes(world, "n2"), last_writes(world)) == ([1], [1, 2, 3])


def test_the_schedule_follows_a_move():
    world = running()
    pass_hours(world, 2)
    world.perform(move, to_node="n3")
    pass_hours(world, 1)
    assert (last_writes(world, "n3"), last_writes(world)) == ([2, 3], [2])


def test_deletions_for_a_node_that_is_down_do_not_pile_up():
    world = running(standby="10s")
    pass_hours(world, 2)
    world.kill("n3")
    world.kill("n2")
    pass_hours(world, 6)
    assert len(world.cluster.pending_jobs) == 2
    world.reconnect("n2")
    world.steps()
    assert last_writes(world, "n2") == [7, 8]


def test_a_failure_is_a_problem_until_the_retry_succeeds():
    world = running()
    world.failing = {VolumeJob.SNAPSHOT}
    pass_hours(world, 1)
    (problem,) = world.status().problems
    assert (problem.kind, "no space left" in problem.message) == ("snapshot", True)
    world.failing = set()
    world.steps(after_seconds=60)
    assert last_writes(world) == []
    world.steps(after_seconds=300)
    assert (last_writes(world), list(world.status().problems)) == ([1], [])


def test_a_snapshot_that_waits_for_an_operation_becomes_overdue():
    world = running()
    world.start(move, to_node="n2")
    world.dead.add("n2")
    pass_hours(world, 1)
    assert not world.status().problems
    pass_hours(world, 1)
    assert ["has been due" in problem.message for problem in world.status().problems] == [True]


def test_restored_managers_keep_the_snapshots_that_they_do_not_know():
    world = running()
    backup = world.snapshot
    pass_hours(world, 1)
    world.perform(take_snapshot, label="mine")
    world.restore_managers(backup)
    pass_hours(world, 4)
    assert last_writes(world) == [1, 1, 4, 5]


@pytest.mark.parametrize(
    ("key", "value", "error"),
    [
        ("snapshot-schedule", "often", "snapshot-schedule: .* has 1 field"),
        ("snapshot-keep", "7", "snapshot-keep: invalid retention rule"),
        ("snapshot-keep", "hourly=24,daily=30", "keeps up to 54 snapshots"),
    ],
)
def test_invalid_options_are_refused(key: str, value: str, error: str):
    with pytest.raises(InvalidArgument, match=error):
        cluster_options({key: value})
