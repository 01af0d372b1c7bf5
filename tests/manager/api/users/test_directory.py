"""A manager serves users only while it knows that its copy of them is recent."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock

from pyswarm.common.rpc.handlers import RECHECK_SECONDS
from pyswarm.manager.api.users import directory
from pyswarm.manager.api.users.directory import LEASE_SECONDS, RENEW_AFTER_SECONDS, StoredUsers
from pyswarm.manager.raft.port import Member
from pyswarm.manager.store.store import Store
from pyswarm.proto.errors import NoLeader
from pyswarm.proto.v1.raft_pb2 import RaftMemberReport

LEADER = Member("r2", "n2", "10.0.0.2:7946", "10.0.0.2:2377")


class World:
    def __init__(self) -> None:
        self.clock, store = FakeClock(1000.0), Store()
        self.consensus = SingleNodeConsensus(store)
        self.report = RaftMemberReport(has_quorum=True)
        self.asked: asyncio.Queue[str] = asyncio.Queue()
        self.users = StoredUsers(store, self.consensus, fetch_report=self._fetch_report, clock=self.clock)

    async def _fetch_report(self, address: str) -> RaftMemberReport:
        self.asked.put_nowait(address)
        return self.report

    def serves(self) -> bool:
        try:
            self.users.find("alice")
        except NoLeader:
            return False
        return True


@pytest.fixture
async def world(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[World]:
    monkeypatch.setattr(directory, "CATCH_UP_SECONDS", 0.1)
    world = World()
    renewals = asyncio.create_task(world.users.run())
    yield world
    renewals.cancel()
    await asyncio.wait([renewals])


async def test_a_manager_that_has_just_started_serves_once_it_has_caught_up(world: World):
    assert not world.serves()
    await world.users.catch_up()
    assert world.serves()


async def test_a_leader_without_a_quorum_stops_serving_within_ten_seconds(world: World):
    await world.users.catch_up()
    world.consensus.lose_quorum()
    world.clock.advance(LEASE_SECONDS - 0.1)
    await world.users.catch_up()
    assert world.serves()
    world.clock.advance(10 - RECHECK_SECONDS - LEASE_SECONDS)
    assert not world.serves()


@pytest.mark.parametrize(
    ("leader", "report"),
    [
        pytest.param(None, RaftMemberReport(has_quorum=True), id="no leader"),
        pytest.param(LEADER, RaftMemberReport(has_quorum=False), id="a leader in the minority"),
        pytest.param(LEADER, RaftMemberReport(has_quorum=True, commit_index=5), id="entries not applied"),
    ],
)
async def test_a_follower_that_may_have_missed_a_revocation_does_not_serve(
    world: World, leader: Member | None, report: RaftMemberReport
):
    world.consensus.lose_leadership(leader)
    world.report = report
    await world.users.catch_up()
    assert not world.serves()


async def test_a_follower_asks_the_leader_only_while_users_call(world: World):
    world.consensus.lose_leadership(LEADER)
    await world.users.catch_up()
    assert world.serves()
    assert world.asked.get_nowait() == LEADER.api_addr
    world.clock.advance(RENEW_AFTER_SECONDS + 1)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(world.asked.get(), 0.05)
    assert world.serves()
    assert await asyncio.wait_for(world.asked.get(), 10) == LEADER.api_addr
