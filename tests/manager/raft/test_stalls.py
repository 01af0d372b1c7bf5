"""Stalls and overload cost no leadership, while dead and hung leaders are still replaced. In virtual time."""

import asyncio
from collections.abc import Callable
from itertools import count
from typing import Any

import pytest
from lib.nemesis.linearizability import Write
from lib.sim.elapse import elapse
from lib.sim.host import SimHost, process_of
from lib.sim.registers import payload_of
from lib.sim.simulation import Simulation, play

from pyswarm.manager.raft.records.codec import Message, PreVote, PreVoteRequest
from pyswarm.proto.errors import NotLeader, Unavailable

pytestmark = pytest.mark.long

_NUMBERS = count(1)


async def ready_leader(group: Simulation, *, but: SimHost | None = None) -> SimHost:
    def is_ready() -> bool:
        leader = group.leader()
        return leader not in (None, but) and process_of(leader).engine.leadership.is_ready

    await group.until(is_ready)
    return await group.elected()


async def settled(group: Simulation) -> tuple[SimHost, list[SimHost]]:
    """Start the group; return its leader and the followers."""
    group.found()
    leader = await ready_leader(group)
    await elapse(1.0)
    return leader, [host for host in group.hosts if host is not leader]


async def write(host: SimHost) -> None:
    async with asyncio.timeout(30):  # a stalled host does not enforce the proposal's own deadline
        await host.serve(process_of(host).engine.propose(payload_of(next(_NUMBERS), "x", Write("kept"))))


async def seconds_to_replace(group: Simulation, fault: Callable[[SimHost], None]) -> float:
    """Apply `fault` to the leader; return the time until another leader has committed a write."""
    leader, loop = await ready_leader(group), asyncio.get_running_loop()
    began = loop.time()
    fault(leader)
    await write(await ready_leader(group, but=leader))
    return loop.time() - began


def terms(group: Simulation) -> set[int]:
    return {process_of(host).engine.report().term for host in group.hosts}


def kill(host: SimHost) -> None:
    host.crash(power=False)


def test_a_leader_that_stalls_again_and_again_keeps_its_term_and_its_followers() -> None:
    async def course(group: Simulation) -> None:
        leader, followers = await settled(group)
        before = terms(group)
        for seconds in (0.5, 1.0, 3.0, 4.0):
            leader.stall()
            await elapse(seconds)
            assert [process_of(host).engine.leadership.leader for host in followers] == [leader.member] * 2
            leader.resume()
            await write(leader)
        assert terms(group) == before

    play(course)


@pytest.mark.parametrize(("fault", "at_least", "at_most"), [(SimHost.stall, 4.0, 5.0), (SimHost.pause, 0.3, 0.9)])
def test_a_hung_process_is_replaced_after_the_grace_and_a_silent_machine_without_it(
    fault: Callable[[SimHost], None], at_least: float, at_most: float
) -> None:
    async def course(group: Simulation) -> None:
        await settled(group)
        assert at_least < await seconds_to_replace(group, fault) < at_most

    play(course)


def test_a_stalled_leader_that_is_killed_is_replaced_at_once() -> None:
    async def course(group: Simulation) -> None:
        leader, _ = await settled(group)
        leader.stall()
        await elapse(1.0)
        assert await seconds_to_replace(group, kill) < 0.5

    play(course)


def test_stalled_followers_cost_the_leader_its_term_only_after_the_grace_and_confirm_no_read() -> None:
    async def course(group: Simulation) -> None:
        leader, followers = await settled(group)
        engine = process_of(leader).engine
        for host in followers:
            host.stall()
        with pytest.raises(Unavailable, match="no majority confirmed"):
            await leader.serve(engine.read_barrier(timeout_seconds=4.0))
        assert engine.leadership.is_leader
        with pytest.raises(NotLeader):
            await leader.serve(engine.read_barrier(timeout_seconds=2.0))

    play(course)


def test_a_leader_with_a_dead_disk_is_replaced_without_a_grace() -> None:
    def stop_disk(host: SimHost) -> None:
        host.stall_until = asyncio.get_running_loop().time() + 3600
        lost = host.serve(process_of(host).engine.propose(payload_of(next(_NUMBERS), "x", Write("unknown"))))
        lost.add_done_callback(asyncio.Task.exception)

    async def course(group: Simulation) -> None:
        await settled(group)
        assert await seconds_to_replace(group, stop_disk) < 10 + 1.5 + 1.0

    play(course)


def test_a_follower_that_was_stalled_does_not_help_to_depose_a_leader_whose_messages_are_unread() -> None:
    async def course(group: Simulation) -> None:
        _, (follower, rival) = await settled(group)
        process = process_of(follower)
        report = process.engine.report()
        request = PreVoteRequest(report.term + 1, report.last_index, report.term)
        sent: list[Message] = []
        process.engine._guard._context.gate._send = lambda _, message: sent.append(message)

        async def receive_after_a_stall() -> None:
            loop: Any = asyncio.get_running_loop()
            loop.hold(1.0)
            process.engine.received(rival.member, request)

        await follower.serve(receive_after_a_stall())
        assert PreVote(request.term, is_granted=False) in sent

    play(course)


@pytest.mark.parametrize("iteration_seconds", [0.2, 1.0])
def test_writes_commit_while_every_iteration_of_the_event_loop_is_slow(iteration_seconds: float) -> None:
    async def keep_busy() -> None:
        loop: Any = asyncio.get_running_loop()
        while True:
            loop.hold(iteration_seconds)
            await asyncio.sleep(0)

    async def course(group: Simulation) -> None:
        leader, _ = await settled(group)
        before = terms(group)
        leader.serve(keep_busy())
        await elapse(2.0)
        payload = payload_of(next(_NUMBERS), "x", Write("kept"))
        await leader.serve(process_of(leader).engine.propose(payload, timeout_seconds=20 * iteration_seconds))
        assert terms(group) == before

    play(course)


def test_a_leader_is_elected_although_a_sync_takes_longer_than_the_election_timeout() -> None:
    async def course(group: Simulation) -> None:
        leader, followers = await settled(group)
        for host in followers:
            host.sync_seconds = 1.0
        assert await seconds_to_replace(group, kill) < 30
        assert process_of(await ready_leader(group, but=leader)).engine.leadership.term < 10

    play(course)


def test_the_timeout_grows_with_lost_terms_then_decays_and_never_delays_the_failover_after_a_kill() -> None:
    def timeouts(group: Simulation) -> list[float]:
        return [process_of(host).engine.report().election_seconds_max for host in group.hosts]

    async def course(group: Simulation) -> None:
        await settled(group)
        assert timeouts(group) == [0.8] * 3
        for _ in range(3):
            await seconds_to_replace(group, SimHost.pause)
            for host in group.hosts:
                host.resume()
            await elapse(1.0)
        assert min(timeouts(group)) > 4.0
        killed = await ready_leader(group)
        assert await seconds_to_replace(group, kill) < 0.5
        killed.start()
        await elapse(100.0)
        assert timeouts(group) == [0.8] * 3

    play(course)


def test_kills_and_leadership_transfers_do_not_lengthen_the_timeout() -> None:
    async def course(group: Simulation) -> None:
        await settled(group)
        for _ in range(5):
            killed = await ready_leader(group)
            assert await seconds_to_replace(group, kill) < 0.5
            killed.start()
            await elapse(1.0)
            leader = await ready_leader(group)
            await leader.serve(process_of(leader).engine.transfer_leadership())
            await elapse(0.5)
        assert {process_of(host).engine.report().election_seconds_max for host in group.hosts} == {0.8}

    play(course)


@pytest.mark.parametrize("members", [2, 3])
@pytest.mark.parametrize("sync_seconds", [0.02, 0.15])
def test_a_leader_that_has_handed_over_does_not_take_leadership_back(members: int, sync_seconds: float) -> None:
    """It learns of the new term from the answer to a heartbeat, while the successor's vote request waits for a sync."""

    async def course(group: Simulation) -> None:
        await settled(group)
        for host in group.hosts:
            host.sync_seconds = sync_seconds
        for _ in range(10):
            old, (term,) = await ready_leader(group), terms(group)
            await old.serve(process_of(old).engine.transfer_leadership())
            await elapse(1.0 + group.rng.random())
            assert await ready_leader(group) is not old
            assert terms(group) == {term + 1}

    play(course, members=members)


@pytest.mark.parametrize(("is_elected", "at_most"), [(False, 3.0), (True, 0.5)])
def test_a_leader_that_has_handed_over_leads_again_if_its_successor_dies(at_most: float, *, is_elected: bool) -> None:
    async def course(group: Simulation) -> None:
        old, (successor, other) = await settled(group)
        process_of(other).engine._guard._election_handler.pre_campaign_if_due = lambda: None
        successor.sync_seconds = 0.15
        await old.serve(process_of(old).engine.transfer_leadership(successor.member))
        if is_elected:
            assert await ready_leader(group) is successor
        kill(successor)
        await elapse(at_most)
        assert group.leader() is old

    play(course)


def test_messages_of_a_killed_leader_that_arrive_after_the_reset_do_not_delay_the_failover() -> None:
    async def course(group: Simulation) -> None:
        await settled(group)
        for _ in range(5):
            leader = await ready_leader(group)
            await leader.serve(send_heartbeats(leader))
            assert await seconds_to_replace(group, kill) < 0.4
            leader.start()
            await elapse(1.0)

    async def send_heartbeats(leader: SimHost) -> None:
        process_of(leader).engine._guard.begin_round()

    play(course)
