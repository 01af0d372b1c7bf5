"""The leader's behaviour when the cluster time is corrected, and how a manager with a wrong clock yields elections."""

from lib.managers.features import FEATURES
from lib.managers.strict_failures import strict_failures
from lib.scale.sessions import SettableClock, leader_of, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_node, a_revision, a_service
from msgspec.structs import replace

from pyswarm.common.rpc.identity import Caller
from pyswarm.manager.core.ca.renewal import renewal
from pyswarm.manager.core.ca.root import BACKDATE_SECONDS
from pyswarm.manager.core.leader.dead_nodes import remove_dead_nodes
from pyswarm.manager.core.leader.loop import LeaderLoop
from pyswarm.manager.core.leader.offload import run_inline
from pyswarm.manager.raft.guard.elections import Elections
from pyswarm.proto.model.spec import ClusterSpec, CronSchedule, ReplicatedJob, ServiceMode
from pyswarm.proto.model.states import NodeState, Role

DAY = 24 * 3600.0


@on_a_virtual_clock
async def test_a_schedule_goes_on_after_the_time_was_set_back():
    job = a_service("job")
    mode = ServiceMode(replicated_job=ReplicatedJob(1, 1))
    job = replace(job, spec=replace(job.spec, mode=mode, schedule=CronSchedule("0 * * * *")))
    async with leader_of([a_cluster(), job, a_revision(job)]) as leader:
        clock = SettableClock(100 * DAY)
        parts = {"store": leader.store, "writer": leader.writer, "entropy": leader.entropy}
        leader.start(LeaderLoop(clock=clock, offload=run_inline, **parts, hooks=FEATURES).run(strict_failures()))
        await time_passes(1.0)
        clock.offset = 0.0
        await time_passes(10.0)
        assert leader.store.view.service(job.id).cron.since <= clock.now()


@on_a_virtual_clock
async def test_a_node_that_just_went_down_is_not_removed_because_the_time_was_set_forward():
    cluster = a_cluster(spec=ClusterSpec(remove_down_nodes_after_seconds=600.0))
    async with leader_of([cluster]) as leader:
        clock = SettableClock()
        leader.start(remove_dead_nodes(leader.store, leader.writer, leader.consensus, clock, strict_failures()))
        await time_passes(1200.0)
        node = a_node("w1", state=NodeState.DOWN)
        await leader.write(replace(node, status=replace(node.status, changed_at=clock.now())))
        clock.offset = 100 * DAY
        await time_passes(590.0)
        assert leader.store.view.node("w1") is not None
        await time_passes(30.0)
        assert leader.store.view.node("w1") is None


@on_a_virtual_clock
async def test_a_certificate_from_the_future_does_not_supersede_the_one_that_replaces_it():
    now = 1_700_000_000.0
    node = replace(a_node("w1"), agent_certificate_since=now + 50 * DAY)
    async with leader_of([a_cluster(), node]) as leader:
        caller = Caller("w1", Role.WORKER, issued_at=now + 100 * DAY)
        await leader.writer.update(lambda snapshot: renewal(snapshot, caller, Role.WORKER, now=now))
        assert leader.store.view.node("w1").agent_certificate_since == now - BACKDATE_SECONDS


def test_a_yielding_member_campaigns_after_all_others():
    elections = Elections(own_id="a", election_seconds=(0.4, 0.8), heartbeat_seconds=0.1, now=0.0, uniform=min)
    elections.should_yield = True
    assert (elections.is_due(1.6), elections.is_due(2.1)) == (False, True)
