"""One change of members at a time: S5, on the real core and guard."""

import asyncio
from pathlib import Path
from typing import Any, cast

import pytest
from lib.raft.scripted_member import ScriptedMember, member_named
from msgspec.structs import replace

from pyswarm.manager.raft.conf_changes import ConfChanger
from pyswarm.manager.raft.disk.snapshots import SnapshotHeader
from pyswarm.manager.raft.disk.state import Members
from pyswarm.manager.raft.peer_timeouts import PeerTimeouts
from pyswarm.manager.raft.records.codec import AppendReply
from pyswarm.manager.raft.records.commands import NOOP_COMMAND, MemberChange
from pyswarm.manager.raft.records.rules import ALL_RULES, Rules
from pyswarm.proto.errors import FailedPrecondition, NotLeader, Unavailable


class ReadyLeader:
    """A leader that hears everybody."""

    is_down = False

    def require_quorum(self, *, check_majority: bool = True) -> None:
        """It has."""

    async def until_ready(self) -> None:
        """It is."""

    def not_leader(self) -> NotLeader:
        return NotLeader(leader="")

    def reachable(self) -> frozenset[str]:
        return frozenset("abcde")

    def wake(self) -> None:
        """The script ticks."""


def changing(monkeypatch: pytest.MonkeyPatch, directory: Path, rules: Rules) -> tuple[ScriptedMember, ConfChanger]:
    """Return a leader with the uncommitted removal of "c" in its log, and its ConfChanger."""
    a = ScriptedMember(monkeypatch, directory, "bcde", rules=rules)
    a.elect("b", "c")
    for voter in "bc":
        a.hear(voter, AppendReply(1, 99, a.journal.last_index + 1, is_success=True))
    a.tick()
    members = Members(a.journal, rules)
    first = tuple(member_named(name) for name in "abcde")
    members.rebase(SnapshotHeader((NOOP_COMMAND, 0, 0), (NOOP_COMMAND, 1, 0), first))
    a.core.submit_change(MemberChange("rem", member_named("c")), lambda result, why: None)
    a.tick()
    assert set(members.present()) == set("abde")
    return a, ConfChanger(
        ReadyLeader(), own_id="a", members=members, guard=a.guard, core=a.core, transport=cast("Any", a),
        timeouts=PeerTimeouts(), rules=rules,
    )  # fmt: skip


async def second_removal(monkeypatch: pytest.MonkeyPatch, directory: Path, rules: Rules) -> None:
    _, roster = changing(monkeypatch, directory, rules)
    async with asyncio.timeout(0.1):
        await roster.remove("d")


async def test_a_change_is_refused_while_another_one_is_not_committed(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with pytest.raises(FailedPrecondition, match="another membership change"):
        await second_removal(monkeypatch, tmp_path, ALL_RULES)


async def test_a_member_that_was_not_added_is_no_longer_dialled(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr("pyswarm.manager.raft.conf_changes.LINK_SECONDS", 0.05)
    a, roster = changing(monkeypatch, tmp_path, ALL_RULES)
    with pytest.raises(FailedPrecondition, match="was not added"):
        await roster.add(member_named("f"))
    assert a.dropped[-1] == "f"
    assert a.guard.match("f") is None


async def test_a_second_add_during_catch_up_is_refused(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    a, roster = changing(monkeypatch, tmp_path, ALL_RULES)
    adding = asyncio.create_task(roster.add(member_named("f")))
    await asyncio.sleep(0)
    with pytest.raises(Unavailable, match="is being added already"):
        await roster.add(member_named("f"))
    assert a.guard.match("f") is not None
    adding.cancel()
    await asyncio.wait({adding})
    assert a.guard.match("f") is None


async def test_a_member_added_while_it_is_dialled_stays_a_member(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Its first request was given up with the change still on its way: it asked again, and then that took effect."""
    a, roster = changing(monkeypatch, tmp_path, ALL_RULES)
    for voter in "bd":
        a.sync()
        a.hear(voter, AppendReply(1, 99, a.journal.last_index + 1, is_success=True))
    a.tick()
    monkeypatch.setattr(a, "add_peer", lambda member: None)
    adding = asyncio.create_task(roster.add(member_named("f")))
    await asyncio.sleep(0)
    a.core.submit_change(MemberChange("add", member_named("f")), lambda result, why: None)
    a.tick()
    a.guard.link_up("f")
    roster.on_contact("f")
    await adding
    a.propose(b"x")
    assert a.appends("f")


async def test_without_the_rule_the_second_change_is_proposed(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    with pytest.raises(TimeoutError):
        await second_removal(monkeypatch, tmp_path, replace(ALL_RULES, one_change_at_a_time=False))
