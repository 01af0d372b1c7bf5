"""A new member knows its leader from the first message on, even if its snapshot does not list that leader."""

import asyncio
from pathlib import Path

import pytest
from lib.raft.raft_lab import LabMember, caught_up, raft_lab

pytestmark = pytest.mark.long


@pytest.mark.parametrize("knows_members", [True, False])
async def test_a_joining_member_follows_a_leader_that_is_not_in_its_snapshot(
    tmp_path: Path, *, knows_members: bool
) -> None:
    """The only snapshot is the founder's first, and the leader came later. Once the newcomer was given it, it must
    not forget the leader, drop its link, lose its own answer and wait for the leader's stream to be given up."""
    async with raft_lab(tmp_path, 2) as lab:
        founder, second = lab.members
        # A second that is slow to begin on a busy machine may be followed by the founder again.
        while await lab.leader() is not second:
            await founder.engine.transfer_leadership()
        newcomer = LabMember(lab, "3")
        lab.members.append(newcomer)
        # A manager asks the others for the member list before it starts; one with an older list may be given no
        # members.
        await newcomer.start((founder.member, second.member, newcomer.member) if knows_members else ())
        named: list[str] = []

        async def note() -> None:
            async for leadership in newcomer.engine.watch_leadership():
                named.append(leadership.leader.node_id if leadership.leader else "none")

        async with asyncio.TaskGroup() as group:
            watch = group.create_task(note())
            await second.engine.add_member(newcomer.member)
            index, _ = await second.engine.propose(b"x")
            async with asyncio.timeout(3):
                await caught_up(newcomer, index)
            watch.cancel()
        assert newcomer.engine.leadership.leader == second.member
        assert named in (["none", second.member.node_id], [second.member.node_id])
