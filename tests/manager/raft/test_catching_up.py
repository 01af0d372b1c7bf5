"""A joining manager catches up as a learner before it votes, and blocks no writes meanwhile."""

import asyncio
import threading
from collections.abc import Iterable
from pathlib import Path

import pytest
from lib.raft.raft_lab import LabMember, Ledger, raft_lab
from lib.raft.scripted_member import ScriptedMember, member_named
from lib.util.timeouts import TIMEOUT_SECONDS, eventually

from pyswarm.manager.raft.records.codec import Append, AppendReply, HeartbeatReply, TermNotice
from pyswarm.manager.raft.records.commands import MemberChange
from pyswarm.proto.errors import FailedPrecondition


class RestoreBlocker:
    """Blocks snapshot restores until released."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.has_begun, self.may_end = threading.Event(), threading.Event()
        restore = Ledger.restore

        def slowly(ledger: Ledger, index: int, chunks: Iterable[bytes]) -> None:
            self.has_begun.set()
            assert self.may_end.wait(TIMEOUT_SECONDS)
            restore(ledger, index, chunks)

        monkeypatch.setattr(Ledger, "restore", slowly)


@pytest.mark.long
async def test_writes_go_on_while_a_second_member_restores_the_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with raft_lab(tmp_path, 1) as lab:
        (founder,) = lab.members
        restoring = RestoreBlocker(monkeypatch)
        joining = asyncio.create_task(lab.join())
        try:
            await eventually(restoring.has_begun.is_set)
            # Each would wait for the second member in vain, did it count already.
            for _ in range(20):
                index, _ = await founder.engine.propose(b"meanwhile")
            assert founder.engine.members() == (founder.member,)
        finally:
            restoring.may_end.set()
        joiner = await joining
        # What was written meanwhile as well: the group needs it from now on.
        assert joiner.engine.report().last_index >= index
        assert len(founder.engine.members()) == 2
        await founder.engine.propose(b"together")


@pytest.mark.long
async def test_a_caught_up_learner_is_added_while_another_is_still_restoring(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two managers join at once. Adding one blocks all leave requests until it is done (api/raft.py)."""
    async with raft_lab(tmp_path, 1) as lab:
        (founder,) = lab.members
        second = LabMember(lab, "2")
        lab.members.append(second)
        await second.start()
        await founder.engine.bring_up_to_date(second.member)
        restoring = RestoreBlocker(monkeypatch)
        joining = asyncio.create_task(lab.join())
        try:
            await eventually(restoring.has_begun.is_set)
            async with asyncio.timeout(TIMEOUT_SECONDS / 2):
                await founder.engine.add_member(second.member)
            assert founder.engine.members() == (founder.member, second.member)
        finally:
            restoring.may_end.set()
        await joining
        assert len(founder.engine.members()) == 3


@pytest.mark.long
async def test_a_learner_that_does_not_catch_up_is_not_added(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with raft_lab(tmp_path, 1) as lab:
        (founder,) = lab.members
        restoring = RestoreBlocker(monkeypatch)
        joiner = LabMember(lab, "2")
        lab.members.append(joiner)
        await joiner.start()
        adding = asyncio.create_task(founder.engine.add_member(joiner.member))
        try:
            await eventually(restoring.has_begun.is_set)
            monkeypatch.setattr("pyswarm.manager.raft.conf_changes.CATCH_UP_SECONDS", 0.0)
            with pytest.raises(FailedPrecondition, match=r"node-2 was not added .* replicated only 0 of"):
                await adding
        finally:
            restoring.may_end.set()
        assert founder.engine.members() == (founder.member,)
        await founder.engine.propose(b"alone")
        # What it was given is not given again.
        monkeypatch.setattr("pyswarm.manager.raft.conf_changes.CATCH_UP_SECONDS", TIMEOUT_SECONDS)
        await eventually(lambda: bool(joiner.ledger.restored_at))
        await founder.engine.add_member(joiner.member)
        assert len(joiner.ledger.restored_at) == 1


@pytest.fixture
def leader(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> ScriptedMember:
    """The leader of a, b and c, which brings d up to date."""
    a = ScriptedMember(monkeypatch, tmp_path, "bc")
    a.elect("b", "c")
    a.add_peer(member_named("d"))
    a.guard.add_learner(member_named("d"))
    return a


def acknowledge(a: ScriptedMember, *names: str) -> None:
    a.sync()
    for name in names:
        a.hear(name, AppendReply(1, 99, a.journal.last_index + 1, is_success=True))
    a.tick()


def test_a_learner_is_sent_the_log_and_commits_nothing(leader: ScriptedMember) -> None:
    leader.propose(b"x")
    assert [entry for append in leader.appends("d") for entry in append.entries]
    acknowledge(leader, "d")
    assert leader.guard.match("d") == leader.journal.last_index
    assert leader.texts == []
    acknowledge(leader, "b")
    assert leader.texts == [b"x"]


def test_a_learner_counts_neither_for_check_quorum_nor_for_reads(leader: ScriptedMember) -> None:
    leader.wait(1.0)
    asked = leader.guard.begin_round()
    leader.hear("d", HeartbeatReply(1, asked))
    assert leader.guard.heard_within(0.4, leader.now) == {"a"}
    assert not leader.guard.hears_majority(0.4, leader.now)
    assert leader.guard.confirmed_round < asked
    leader.hear("b", HeartbeatReply(1, asked))
    assert leader.guard.hears_majority(0.4, leader.now)
    assert leader.guard.confirmed_round == asked


def test_a_learner_counts_from_the_entry_on_that_adds_it(leader: ScriptedMember) -> None:
    acknowledge(leader, "b", "d")
    leader.core.submit_change(MemberChange("add", member_named("d")), lambda result, why: None)
    leader.tick()
    leader.guard.forget_learner("d")
    leader.propose(b"x")
    acknowledge(leader, "b")
    assert leader.texts == []  # two of four
    acknowledge(leader, "d")
    assert leader.texts == [b"x"]


def test_a_deposed_leader_drops_its_learners(leader: ScriptedMember) -> None:
    leader.hear("d", TermNotice(2))
    assert not leader.core.is_leader
    assert leader.guard.match("d") is None
    leader.hear("d", AppendReply(2, 99, 2, is_success=True))
    leader.take()
    leader.tick()
    assert not [m for _, m in leader.take() if isinstance(m, Append)]
