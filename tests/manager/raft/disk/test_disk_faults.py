"""A slow disk costs neither leadership nor durability; a full or broken one stops the member with an error."""

import asyncio
import errno
from contextlib import ExitStack
from pathlib import Path

import pytest
from lib.raft.raft_lab import SETTINGS, LabMember, RaftLab, caught_up, leads_on, raft_lab
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.manager.raft.guard import leader as leading
from pyswarm.proto.errors import Internal, OutcomeUnknown, SwarmError, Unavailable

pytestmark = pytest.mark.long


@pytest.mark.parametrize("who", ["leader", "followers", "everybody"])
async def test_a_stalled_disk_costs_no_leadership_and_nothing_is_acknowledged_before_it(
    tmp_path: Path, who: str
) -> None:
    async with raft_lab(tmp_path, 3) as lab:
        leader = await lab.leader()
        stalled = {"leader": [leader], "followers": await lab.followers(), "everybody": lab.members}[who]
        index, _ = await leader.engine.propose(b"before")
        for member in lab.members:
            await caught_up(member, index)
        term = leader.engine.leadership.term
        with ExitStack() as stack:
            for member in stalled:
                stack.enter_context(member.disk.stalled())
            write = asyncio.ensure_future(leader.engine.propose(b"during"))
            await leads_on(leader)
            assert all(member.disk.held for member in stalled)
            assert not write.done(), "a write was acknowledged before it was on the disks that count"
            assert all(b"during" not in member.ledger.entries for member in lab.members)
        await write
        assert (leader.engine.leadership.is_leader, leader.engine.leadership.term) == (True, term)


async def _one_behind_the_log(lab: RaftLab) -> tuple[LabMember, LabMember]:
    """Return the leader, and a follower that is down and will need the leader's snapshot."""
    leader = await lab.leader()
    lagging = (await lab.followers())[0]
    await lagging.kill()
    for _ in range(12):
        await leader.engine.propose(bytes(1_000_000))
    await eventually(lambda: leader.engine.report().snapshot_index > 10)
    return leader, lagging


async def test_a_follower_receiving_a_snapshot_responds_while_its_disk_is_stalled(tmp_path: Path) -> None:
    async with raft_lab(tmp_path, 3, replace(SETTINGS, snapshot_entries=5, snapshot_tail_entries=1)) as lab:
        leader, lagging = await _one_behind_the_log(lab)
        await lagging.start()
        with lagging.disk.stalled():
            # Its loop is this one: were it held up, nothing would go on here.
            await eventually(lambda: lagging.engine._guard.is_installing)
        await caught_up(lagging, leader.engine.applied_index)


async def test_a_leader_keeps_working_while_reading_a_snapshot_for_a_follower_stalls(
    tmp_path: Path,
) -> None:
    async with raft_lab(tmp_path, 3, replace(SETTINGS, snapshot_entries=10, snapshot_tail_entries=1)) as lab:
        leader, lagging = await _one_behind_the_log(lab)
        with leader.disk.unreadable():
            await lagging.start()
            await eventually(lambda: leader.disk.held_reads)
            index, _ = await leader.engine.propose(b"during")
            await leads_on(leader)
        await caught_up(lagging, index)
        assert lagging.ledger.restored_at


async def test_a_leader_with_a_long_disk_stall_is_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Swarm mistake 19: it goes on sending heartbeats, and the whole cluster would wait with it."""
    monkeypatch.setattr(leading, "DISK_STALL_SECONDS", 0.5)
    async with raft_lab(tmp_path, 3) as lab:
        stuck = await lab.leader()
        with stuck.disk.stalled():
            write = asyncio.ensure_future(stuck.engine.propose(b"during"))
            successor = await lab.leader(among=lambda member: member is not stuck)
            index, _ = await successor.engine.propose(b"after")
            with pytest.raises(OutcomeUnknown):
                await write
        await caught_up(stuck, index)


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO])
async def test_a_disk_that_fails_stops_its_member_loudly_and_no_other(tmp_path: Path, number: int) -> None:
    async with raft_lab(tmp_path, 3) as lab:
        leader = await lab.leader()
        leader.disk.fail_with(number)
        task, leader.task = leader.task, None
        assert task is not None
        with pytest.raises(SwarmError):
            await leader.engine.propose(b"x", timeout_seconds=5.0)
        with pytest.raises(Internal, match="failed to write the journal") as stopped:
            await task
        assert "disk" in stopped.value.remedy
        with pytest.raises(Unavailable, match="failed to write the journal") as refused:
            await leader.engine.propose(b"y")
        assert refused.value.remedy == stopped.value.remedy
        leader.disk.fail_with(0)
        others = await lab.leader()
        await others.engine.propose(b"z")
        await leader.start()
        index, _ = await (await lab.leader()).engine.propose(b"again")
        await caught_up(leader, index)
