"""A member whose disk was set back to what it held earlier: a snapshot of its machine, or a copy of its files."""

from copy import deepcopy

import pytest
from lib.nemesis.linearizability import Write
from lib.sim.host import SimHost, process_of
from lib.sim.simulation import Simulation, play

from pyswarm.manager.raft.disk.wal import JournalDamaged

pytestmark = pytest.mark.long


def test_a_member_that_lost_acknowledged_entries_stops_with_an_error() -> None:
    """It could never catch up with the leader that it acknowledged them to, and that would go unnoticed."""

    async def course(group: Simulation) -> None:
        group.found()
        leader = await group.elected()
        other = next(host for host in group.hosts if host is not leader)

        async def written(value: str) -> None:
            await group._operate(1, leader, "x", Write(value))
            await group.until(lambda: have_all_acknowledged(leader))

        await group.until(lambda: process_of(leader).engine.leadership.is_ready)
        await written("1")
        other.crash(power=False)
        earlier = deepcopy(other.disk.names)
        await other.start()
        await written("2")
        other.crash(power=False)
        other.disk.names = earlier
        await other.start()
        other.may_fail = True
        process = process_of(other)
        await group.until(lambda: other.process is None)
        assert isinstance(process.failure, JournalDamaged)
        assert "acknowledged" in str(process.failure)

    play(course)


def have_all_acknowledged(leader: SimHost) -> bool:
    report = process_of(leader).engine.report()
    return all(peer.match_index == report.last_index for peer in report.peers)
