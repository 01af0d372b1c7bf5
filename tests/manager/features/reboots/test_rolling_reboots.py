"""The order, waits, stops and window of a rolling reboot, with the real deciders on a virtual clock."""

import random
from collections import Counter
from datetime import UTC, datetime
from itertools import pairwise

import pytest
from lib.managers.features import FEATURES
from lib.specs.builders import a_service_spec
from lib.worlds.reboot_world import RebootWorld
from msgspec.structs import replace

from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.api.explain.events import reboot_events
from pyswarm.manager.core.operations.dead_nodes import remove_if_dead
from pyswarm.manager.core.operations.nodes import remove_node
from pyswarm.manager.core.tasks.node_reboots import reboot_request, rebooting_node_ids
from pyswarm.manager.features.reboots.alerts import reboot_alerts
from pyswarm.manager.features.reboots.checks import cluster_health
from pyswarm.manager.features.reboots.planner import WAIT_SECONDS
from pyswarm.manager.features.reboots.requests import set_window
from pyswarm.manager.features.reboots.window import window_start
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.status import MemberReport, PeerReport, RaftRole
from pyswarm.manager.store.changes import Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.reboots import (
    REBOOT_TIMEOUT_SECONDS,
    REBOOTS_ID,
    RebootPhase,
    Reboots,
    RebootState,
    RebootWindow,
)
from pyswarm.proto.model.spec import ReplicatedJob, ServiceMode
from pyswarm.proto.model.states import Availability, TaskState

pytestmark = pytest.mark.long

SUNDAY = RebootWindow(weekday=6, start_minute=180, duration_seconds=7200.0, time_zone="Europe/Berlin")


def serving_world(nodes: int = 3, *, managers: int = 1) -> RebootWorld:
    world = RebootWorld(nodes, managers=managers)
    world.create(a_service_spec("web", replicas=nodes))
    world.settle()
    return world


def is_all_active(world: RebootWorld) -> bool:
    return set(world.availabilities().values()) == {Availability.ACTIVE}


def change_cluster(world: RebootWorld, **fields: object) -> None:
    cluster = world.snapshot.cluster
    assert cluster is not None
    world.apply([Update(replace(cluster, spec=replace(cluster.spec, **fields)))])


def pass_time(world: RebootWorld, seconds: float) -> None:
    for _ in range(3):
        world.tick()
    world.clock.advance(seconds)
    world.tick()


def test_workers_go_first_and_the_leader_last_while_every_replica_runs():
    world = serving_world(4, managers=3)
    running_counts: list[int] = []
    world.after_round.append(lambda _: running_counts.append(len(world.running("web"))))
    world.start()
    world.finish()
    assert (world.operation.state, world.rebooted) == (RebootState.COMPLETED, ["n4", "n2", "n3", "n1"])
    assert world.leader_id != "n1"
    assert min(running_counts) == 4
    assert is_all_active(world)
    assert set(Counter(task.node_id for task in world.running("web")).values()) == {1}


def test_a_single_node_reboots_without_waiting_for_its_drain_timeout():
    world = serving_world(1)
    started_at = world.clock.now()
    world.start()
    world.finish()
    assert (world.operation.state, world.rebooted, len(world.running("web"))) == (RebootState.COMPLETED, ["n1"], 1)
    assert world.operation.ended_at - started_at < 120


@pytest.mark.parametrize(
    ("managers", "cause", "reason"),
    [(2, "", "two managers"), (3, "autolock", "autolock"), (3, "old", "does not accept")],
)
def test_a_node_that_cannot_reboot_is_refused_by_name_and_otherwise_skipped(managers: int, cause: str, reason: str):
    world = RebootWorld(4, managers=managers)
    change_cluster(world, autolock=cause == "autolock")
    if cause == "old":
        world.describe("n2", features=())
    with pytest.raises(FailedPrecondition, match=reason):
        world.start("n2")
    world.start()
    assert reason in world.skip_reasons()["n2"]
    assert "n4" in world.operation.pending_node_ids


@pytest.mark.parametrize("cause", ["manager", "standby", "node"])
def test_no_node_is_drained_while_the_cluster_cannot_spare_it(cause: str):
    world = serving_world(5, managers=3)
    world.start("n5")
    world.lagging_ids = {"n2"} if cause == "manager" else set()
    world.stale_standbys = ("pg",) if cause == "standby" else ()
    if cause == "node":
        world.kill("n4")
    pass_time(world, WAIT_SECONDS)
    assert (world.operation.state, world.rebooted) == (RebootState.STOPPED, [])
    assert cause in world.operation.message
    assert is_all_active(world)


def test_a_running_job_finishes_before_its_node_is_drained():
    world = RebootWorld(1)
    world.start()
    world.create(replace(a_service_spec("report"), mode=ServiceMode(replicated_job=ReplicatedJob())))
    world.round()
    world.run_to(RebootPhase.PAUSED)
    world.finish()
    assert [task.state for task in world.tasks("report")] == [TaskState.COMPLETE]
    assert world.rebooted == ["n1"]
    assert is_all_active(world)


@pytest.mark.parametrize("fault", ["unwell", "missing", "broken"])
def test_a_drain_whose_replacements_do_not_run_is_given_up_before_it_stops_a_task(fault: str):
    world = serving_world()
    task_ids = {task.id for task in world.running("web")}
    world.start("n3")
    getattr(world, fault).add(world.service("web").spec.task_template.container_spec.image)
    world.run_until(lambda: world.operation.state is not RebootState.RUNNING)
    pass_time(world, 60)
    assert "service web did not move" in world.operation.message
    assert ({task.id for task in world.running("web")}, world.rebooted) == (task_ids, [])
    assert is_all_active(world)


def test_a_node_that_stays_off_stops_the_operation_raises_an_alert_and_is_not_removed():
    world = serving_world()
    change_cluster(world, remove_down_nodes_after_seconds=10.0)
    world.staying_off.add("n2")
    world.start()
    world.run_to(RebootPhase.REBOOTING)
    pass_time(world, 60)
    assert (rebooting_node_ids(world.snapshot), list(reboot_alerts(world.snapshot, 0))) == ({"n2"}, [])
    pass_time(world, REBOOT_TIMEOUT_SECONDS)
    (alert,) = reboot_alerts(world.snapshot, world.clock.now())
    assert "has not come back" in alert.summary
    assert not rebooting_node_ids(world.snapshot)
    assert reboot_request(world.snapshot, "n2") is None
    assert "--resume" in explain(world.snapshot, "n2", (), features=FEATURES).remedies[0]
    removal = remove_if_dead(world.snapshot, "n2", voters=(), leader_since=0, now=world.clock.now())
    assert not any(isinstance(change, Delete) for change in removal.changes)

    world.staying_off.clear()
    world.resume()
    world.finish()
    assert (world.operation.state, world.rebooted) == (RebootState.COMPLETED, ["n2", "n3", "n1"])


def test_a_node_that_is_lost_before_it_is_asked_to_reboot_is_not_a_planned_absence():
    world = serving_world()
    world.start("n2")
    world.run_to(RebootPhase.DRAINING)
    world.kill("n2")
    assert not rebooting_node_ids(world.snapshot)


def test_alerts_are_held_back_only_while_the_node_is_away():
    world = serving_world()
    world.start("n2")
    held_phases = set()
    while (operation := world.operation).is_unfinished:
        assert rebooting_node_ids(world.snapshot) == world.dead
        held_phases |= {operation.step.phase} if operation.step and world.dead else set()
        world.tick()
    assert held_phases == {RebootPhase.REBOOTING}


def test_skipping_continues_without_a_worker_that_stays_off():
    world = serving_world()
    world.staying_off.add("n2")
    world.start()
    world.run_to(RebootPhase.REBOOTING)
    with pytest.raises(FailedPrecondition, match="asked to reboot"):
        world.resume(skip=True)
    pass_time(world, REBOOT_TIMEOUT_SECONDS)
    world.resume(skip=True)
    world.finish()
    assert (world.operation.state, list(world.skip_reasons())) == (RebootState.COMPLETED, ["n2"])


def test_a_failed_command_stops_the_operation_and_resuming_sends_a_new_request():
    world = serving_world()
    world.start("n2")
    world.run_to(RebootPhase.REBOOTING)
    request = reboot_request(world.snapshot, "n2")
    assert request is not None
    world.describe("n2", failed_reboot_id=request.request_id, reboot_error="exit status 1")
    world.dead.add("n2")
    world.finish()
    assert "exit status 1" in world.operation.message
    assert "restart pyswarmd" in world.operation.remedy
    assert is_all_active(world)
    world.dead.clear()
    world.resume()
    world.finish()
    assert (world.operation.state, world.rebooted) == (RebootState.COMPLETED, ["n2"])


def test_after_a_cancelled_request_no_other_node_reboots_until_the_outcome_is_known():
    world = serving_world()
    world.start()
    world.run_until(lambda: bool(world.dead))
    world.cancel()
    assert is_all_active(world)
    with pytest.raises(FailedPrecondition, match="may still be rebooting"):
        world.start("n3")
    world.run_until(lambda: not world.dead)
    world.start("n3")


@pytest.mark.parametrize(("phase", "rebooted"), [(RebootPhase.DRAINING, []), (RebootPhase.REBOOTING, ["n2"])])
def test_an_admins_change_of_availability_stays(phase: RebootPhase, rebooted: list[str]):
    world = serving_world()
    world.start("n2")
    world.run_to(phase)
    world.drain("n2", Availability.PAUSE)
    world.finish()
    assert (world.availabilities()["n2"], world.rebooted) == (Availability.PAUSE, rebooted)


def test_the_operation_continues_without_a_node_that_is_removed():
    world = serving_world()
    world.start("n2", "n3")
    world.run_to(RebootPhase.DRAINING)
    world.apply(remove_node(world.snapshot, "n2", force=True, now=world.clock.now()).changes)
    world.finish()
    assert (world.skip_reasons(), world.rebooted) == ({"n2": "it left the cluster"}, ["n3"])


def test_each_phase_is_an_event_of_its_node():
    world = serving_world()
    states: list[Reboots | None] = [None]
    world.after_round.append(lambda _: states.append(world.snapshot.find(Reboots, REBOOTS_ID)))
    world.start("n2")
    world.finish()
    events = [event for old, new in pairwise(states) if new for event in reboot_events(old, new)]
    assert [attributes["reboot"] for _, attributes in events] == [
        "checking",
        "draining",
        "rebooting",
        "recovering",
        "done",
    ]


def open_window(world: RebootWorld, *, seconds_late: float = 0.0) -> None:
    world.apply(set_window(world.snapshot, SUNDAY).changes)
    world.clock.advance(window_start(SUNDAY, now=world.clock.now()) + seconds_late - world.clock.now())
    world.tick()


def test_the_window_follows_its_time_zone_through_daylight_saving_time():
    starts = [window_start(SUNDAY, now=datetime(2026, month, 1, 12, tzinfo=UTC).timestamp()) for month in (1, 7)]
    assert [datetime.fromtimestamp(start, UTC).strftime("%a %H:%M") for start in starts] == ["Sun 02:00", "Sun 01:00"]


@pytest.mark.parametrize(
    "fields", [{"time_zone": ""}, {"time_zone": "Mars"}, {"weekday": 7}, {"duration_seconds": float("nan")}]
)
def test_an_invalid_window_is_refused(fields: dict[str, object]):
    with pytest.raises(InvalidArgument):
        set_window(RebootWorld(1).snapshot, replace(SUNDAY, **fields))


def test_the_window_reboots_only_nodes_that_need_it_and_starts_none_after_its_end():
    world = serving_world(4)
    for node_id in ("n3", "n4"):
        world.describe(node_id, reboot_reason="a newer kernel")
    world.apply(set_window(world.snapshot, SUNDAY).changes)
    world.tick()
    assert world.operation.state is RebootState.UNSET
    open_window(world, seconds_late=SUNDAY.duration_seconds - 20)
    world.finish()
    assert (world.rebooted, world.skip_reasons()) == (["n3"], {"n4": "the window ended"})
    assert [alert.subject_id for alert in reboot_alerts(world.snapshot, world.clock.now())] == ["n4"]


def test_the_window_retries_neither_a_stopped_nor_a_cancelled_operation():
    world = serving_world()
    world.describe("n2", reboot_reason="a newer kernel")
    world.stale_standbys = ("pg",)
    open_window(world)
    pass_time(world, WAIT_SECONDS)
    stopped = world.operation
    world.stale_standbys = ()
    pass_time(world, 7 * 86400)
    assert (world.operation, stopped.state) == (stopped, RebootState.STOPPED)
    world.cancel()
    pass_time(world, 60)
    assert world.operation.state is RebootState.CANCELLED
    pass_time(world, 7 * 86400)
    assert world.operation.state is RebootState.RUNNING


def test_the_window_opens_after_a_clock_that_ran_ahead_was_set_back():
    world = serving_world()
    world.describe("n2", reboot_reason="a newer kernel")
    open_window(world)
    world.finish()
    (reboots,) = world.snapshot.all(Reboots)
    world.apply([Update(replace(reboots, window_used_at=reboots.window_used_at + 365 * 86400))])
    pass_time(world, 7 * 86400)
    world.describe("n3", reboot_reason="a newer kernel")
    world.tick()
    world.finish()
    assert world.rebooted == ["n2", "n3"]


@pytest.mark.parametrize("seed", range(20))
def test_one_node_is_down_at_a_time_whatever_happens(seed: int):
    rng = random.Random(seed)
    world = serving_world(6, managers=rng.choice([1, 3, 5]))
    world.drain("n6", rng.choice([Availability.ACTIVE, Availability.DRAIN, Availability.PAUSE]), timeout_seconds=300)
    expected = world.availabilities()
    world.start()
    for _ in range(400):
        dice, was_lagging = rng.random(), bool(world.lagging_ids)
        step = world.operation.step
        world.tick()
        assert len(world.dead) <= 1
        assert world.leader_id not in world.dead or len(world.voter_ids) == 1
        if step and step.phase is RebootPhase.DRAINING and reboot_request(world.snapshot, step.node_id):
            assert not was_lagging
        candidates = sorted(id for id in world.health.current_voter_ids if not reboot_request(world.snapshot, id))
        if dice < 0.05 and candidates:
            world.elect(rng.choice(candidates))
        elif dice < 0.2:
            world.lagging_ids = set() if was_lagging or dice > 0.1 else set(candidates[-1:]) - {world.leader_id}
        elif dice < 0.203 and world.operation.is_unfinished:
            world.cancel()
        elif dice < 0.22 and expected["n5"] is Availability.ACTIVE:
            world.drain("n5", Availability.PAUSE, timeout_seconds=300)
            expected["n5"] = Availability.PAUSE
        if not world.operation.is_unfinished:
            break
    world.lagging_ids.clear()
    world.finish()
    assert not world.operation.is_unfinished
    assert world.availabilities() == expected
    assert len(set(world.rebooted)) == len(world.rebooted)


def test_a_manager_is_current_only_if_it_is_in_reach_and_has_caught_up():
    peers = tuple(
        PeerReport(raft_id=id, is_linked=True, match_index=index)
        for id, index in {"b": 5000, "c": 10, "d": 5000, "e": None}.items()
    )
    indexes = dict.fromkeys(("commit_index", "applied_index", "last_index", "durable_index", "snapshot_index"), 5000)
    report = MemberReport(
        member=Member("a", "A", "", ""), role=RaftRole.LEADER, is_voter=True, term=1, leader_raft_id="a",
        in_reach=("a", "b", "c", "e"), has_quorum=True, journal_bytes=0, peers=peers, **indexes,
    )  # fmt: skip
    health = cluster_health(Snapshot(), report, {id: id.upper() for id in "abcde"}, PoolReports(), now=0.0)
    assert (health.leader_id, health.current_voter_ids) == ("A", {"A", "B"})
