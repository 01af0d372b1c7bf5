"""A member that returns at a new address is found there: first by the peers it dials, then by all through the log."""

from pathlib import Path

import pytest
from lib.raft.raft_lab import SETTINGS, LabMember, caught_up, raft_lab
from lib.util.ports import free_port
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.manager.raft.addresses import AddressBook
from pyswarm.manager.raft.guard.core import FAIL_REASON, Callback
from pyswarm.manager.raft.port import Member

COMPACTING = replace(SETTINGS, snapshot_entries=50, snapshot_tail_entries=10)


def moved(member: LabMember) -> Member:
    return replace(member.member, raft_addr=f"127.0.0.1:{free_port()}", api_addr=f"127.0.0.1:{free_port()}")


@pytest.mark.long
async def test_a_moved_follower_is_found_and_its_address_is_logged(tmp_path: Path) -> None:
    async with raft_lab(tmp_path, 3) as lab:
        leader = await lab.leader()
        follower, other = await lab.followers()
        await follower.stop()
        follower.member = moved(follower)
        await follower.start()
        for member in lab.members:
            await eventually(lambda m=member: follower.member in m.engine.members())  # type: ignore[misc]
        await other.stop()
        index, _ = await leader.engine.propose(b"the moved one is needed for this")
        await caught_up(follower, index)


@pytest.mark.long
async def test_a_leader_that_has_moved_is_found_and_can_lead_again(tmp_path: Path) -> None:
    async with raft_lab(tmp_path, 3) as lab:
        leader = await lab.leader()
        await leader.stop()
        leader.member = moved(leader)
        await leader.start()
        for member in lab.members:
            await eventually(lambda m=member: leader.member in m.engine.members())  # type: ignore[misc]
        while (await lab.leader()) is not leader:
            await (await lab.leader()).engine.transfer_leadership()
        for member in lab.members:
            await eventually(lambda m=member: m.engine.leadership.leader == leader.member)  # type: ignore[misc]


async def test_a_moved_sole_member_logs_its_address(tmp_path: Path) -> None:
    async with raft_lab(tmp_path, 1) as lab:
        (only,) = lab.members
        await only.stop()
        only.member = moved(only)
        await only.start()
        await eventually(lambda: only.engine.members() == (only.member,))
        watch = only.engine.watch_members()
        assert await anext(watch) == (only.member,)


@pytest.mark.long
async def test_a_new_address_survives_compaction_and_a_full_restart(tmp_path: Path) -> None:
    async with raft_lab(tmp_path, 3, COMPACTING) as lab:
        leader = await lab.leader()
        follower, other = await lab.followers()
        await follower.stop()
        follower.member = moved(follower)
        await follower.start()
        await eventually(lambda: follower.member in leader.engine.members())
        for _ in range(150):
            index, _ = await leader.engine.propose(b"x")
        await caught_up(other, index)
        for member in lab.members:
            await member.stop()
        for member in lab.members:
            await member.start()
        for member in lab.members:
            assert follower.member in member.engine.members()
        await (await lab.leader()).engine.propose(b"all together again")


class FakeMembership:
    """Stands for the members that the log has, and for the links."""

    def __init__(self, *members: Member) -> None:
        self.members = {m.raft_id: m for m in members}
        self.dialled: list[Member] = []
        self.submitted: list[tuple[Member, Callback]] = []

    def present(self) -> dict[str, Member]:
        return dict(self.members)

    def known(self, raft_id: str) -> Member | None:
        return self.members.get(raft_id)

    def move_peer(self, member: Member) -> None:
        self.dialled.append(member)

    def book(self, own: Member) -> AddressBook:
        return AddressBook(
            own=own, members=self, links=self,  # type: ignore[arg-type]
            submit=lambda member, callback: self.submitted.append((member, callback)),
        )  # fmt: skip


A, B, B2, B3 = (Member(n[0], f"node-{n[0]}", f"10.0.0.{n}:7946", f"10.0.0.{n}:2377") for n in ("a", "b", "b2", "b3"))


def test_one_move_at_a_time_goes_into_the_log_and_one_that_failed_goes_again() -> None:
    known = FakeMembership(A, B)
    book = known.book(A)
    book.propose_pending()
    assert known.submitted == []
    book.record_advertised(B2)
    assert book.find("b") == B2
    book.propose_pending()
    book.propose_pending()
    ((member, done),) = known.submitted
    assert member == B2
    done(None, FAIL_REASON.LEADER_CHANGED)
    book.propose_pending()
    assert [m for m, _ in known.submitted] == [B2, B2]


def test_a_move_with_an_unknown_outcome_is_proposed_again_in_the_next_term() -> None:
    known = FakeMembership(A, B)
    book = known.book(A)
    book.record_advertised(B2)
    book.propose_pending()
    book.leadership_changed()
    book.propose_pending()
    assert [m for m, _ in known.submitted] == [B2, B2]


def test_the_logged_address_is_dialled_unless_a_newer_one_was_advertised() -> None:
    known = FakeMembership(A, B)
    book = known.book(A)
    known.members["b"] = B2
    book.log_changed()
    assert known.dialled == [B2]
    book.record_advertised(B3)
    known.members["b"] = B
    book.log_changed()
    assert known.dialled == [B2]
    assert book.find("b") == B3
    known.members["b"] = B3
    book.log_changed()
    book.propose_pending()
    assert known.submitted == []
    assert book.watchable.current == (A, B3)


def test_no_address_is_kept_for_a_non_member() -> None:
    known = FakeMembership(A, B)
    book = known.book(A)
    book.record_advertised(B2)
    del known.members["b"]
    book.log_changed()
    book.propose_pending()
    assert known.submitted == []
    book.record_advertised(B2)
    book.propose_pending()
    assert known.submitted == []
