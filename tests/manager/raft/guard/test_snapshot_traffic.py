"""Snapshot transfer to a follower, when the two directions of a link fail independently."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.raft.scripted_member import ScriptedMember, all_chunks, command

from pyswarm.manager.raft.disk.snapshots import SnapshotHeader, SnapshotStore
from pyswarm.manager.raft.guard.install import STALLED_SECONDS
from pyswarm.manager.raft.records.codec import Append, AppendReply, HeartbeatReply, SnapshotChunk, SnapshotReply
from pyswarm.manager.raft.records.commands import NOOP_COMMAND
from pyswarm.manager.sealing.sealer import Sealer

TAIL = [(command(b"%d" % index), index, 1) for index in range(2, 6)]


def leading_behind(
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    previous: tuple[bytes, int, int],
    last: tuple[bytes, int, int],
    frames: list[bytes],
) -> ScriptedMember:
    """Return a leader of term 2 with a snapshot up to `last`; "b" has asked for what is before its log."""
    store = SnapshotStore(tmp_path, Sealer(b"d" * 32))
    store.prepare()
    members = tuple(ScriptedMember.named(name) for name in "abc")
    store.write(SnapshotHeader(previous, last, members), frames)
    a = ScriptedMember(monkeypatch, tmp_path, log=TAIL)
    a.elect("c")
    a.take()
    a.hear("b", AppendReply(2, 99, 1, is_success=False))
    a.wait(0.2)
    return a


@pytest.fixture
def leader(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> ScriptedMember:
    """A leader of term 2 whose log begins behind a snapshot; "b" has asked for what is before."""
    return leading_behind(monkeypatch, tmp_path, (NOOP_COMMAND, 0, 0), (NOOP_COMMAND, 1, 0), [b"x", b"y"])


def chunks(a: ScriptedMember) -> list[SnapshotChunk]:
    return [m for to, m in a.take() if to == "b" and isinstance(m, SnapshotChunk)]


def heartbeats(a: ScriptedMember, seconds: float) -> Iterator[None]:
    """Both followers live and answer; nothing else happens."""
    for _ in range(int(seconds / 0.1)):
        for follower in "bc":
            a.hear(follower, HeartbeatReply(2, 0))
        a.wait(0.1)
        yield


def test_a_follower_whose_installed_reply_was_lost_is_probed(leader: ScriptedMember) -> None:
    """Found by the simulator: only the follower's stream broke, losing that reply. Heartbeat replies kept the transfer
    from timing out, so the leader waited forever.
    """
    sent = chunks(leader)
    assert [p.number for p in sent] == [0, 1, 2, 3]
    leader.hear("b", SnapshotReply(2, sent[0].stream, len(sent)))
    asked = [chunk for _ in heartbeats(leader, 3.0) for chunk in chunks(leader)]
    assert {(p.stream, p.number) for p in asked} == {(sent[0].stream, 0)}, "probed, without resending the snapshot"
    assert 2 <= len(asked) <= 3
    leader.hear("b", SnapshotReply(2, 0, 0, installed_index=1))
    leader.wait(0.2)
    assert [e[1] for m in leader.appends("b") for e in m.entries] == [2, 3, 4, 5, 6]


def test_a_follower_that_takes_long_to_install_is_not_sent_the_snapshot_again(leader: ScriptedMember) -> None:
    sent = chunks(leader)
    leader.hear("b", SnapshotReply(2, sent[0].stream, len(sent)))
    for _ in heartbeats(leader, 30.0):
        for chunk in chunks(leader):
            assert chunk.number == 0
            leader.hear("b", SnapshotReply(2, chunk.stream, len(sent)))


def test_a_follower_that_has_the_snapshot_repeats_its_installed_reply(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    a = ScriptedMember(monkeypatch, tmp_path, log=TAIL)
    store = SnapshotStore(tmp_path / "leader", Sealer(b"e" * 32))
    store.prepare()
    header = SnapshotHeader((TAIL[0][0], 2, 1), (TAIL[1][0], 3, 1), (ScriptedMember.named("b"),))
    store.write(header, [b"x"])
    probe = all_chunks(store, stream=7, term=2)[0]
    for _ in range(2):
        a.hear("b", probe)
        a.sync()
        assert [m for _, m in a.take() if isinstance(m, SnapshotReply)] == [SnapshotReply(2, 7, 1, installed_index=3)]


def test_a_snapshot_whose_entries_came_by_appends_meanwhile_is_not_installed_over_them(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Found by the simulator: the member went back behind what it had promised to keep, and was not sent it again."""
    a = ScriptedMember(monkeypatch, tmp_path, log=TAIL)
    store = SnapshotStore(tmp_path / "leader", Sealer(b"e" * 32))
    store.prepare()
    entries = [(command(b"%d" % index), index, 2) for index in range(6, 11)]
    store.write(SnapshotHeader(entries[1], entries[2], (ScriptedMember.named("b"),)), [b"x"])
    begin, *rest = all_chunks(store, stream=7, term=2)
    a.hear("b", begin)
    a.hear("b", Append(2, 1, 5, 5, 1, tuple(entries)))
    a.sync()
    assert [m.next_index for _, m in a.take() if isinstance(m, AppendReply)] == [11]
    for chunk in rest:
        a.hear("b", chunk)
    a.sync()
    assert a.installing is None
    assert [m.installed_index for _, m in a.take() if isinstance(m, SnapshotReply)][-1] == 8
    a.hear("b", Append(2, 2, 10, 10, 2, ()))
    a.sync()
    assert [m.is_success for _, m in a.take() if isinstance(m, AppendReply)] == [True]


@pytest.fixture
def far_behind(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> ScriptedMember:
    """Like `leader`, with a snapshot of more chunks than fit in flight at once."""
    frames = [b"%d" % n for n in range(40)]
    return leading_behind(monkeypatch, tmp_path, (NOOP_COMMAND, 1, 0), (TAIL[0][0], 2, 1), frames)


def test_a_stall_of_the_leader_does_not_restart_a_snapshot(far_behind: ScriptedMember) -> None:
    a = far_behind
    sent = chunks(a)
    a.now += 2 * STALLED_SECONDS
    a.guard.discount_stall(2 * STALLED_SECONDS, a.now)
    a.tick()
    a.hear("b", SnapshotReply(2, sent[0].stream, len(sent)))
    a.wait(0.1)
    assert [(chunk.stream, chunk.number) for chunk in chunks(a)][:1] == [(sent[0].stream, len(sent))]


def reconnected(a: ScriptedMember, *, after_seconds: float) -> list[SnapshotChunk]:
    """Return what is sent when the link to "b" broke and is there again."""
    a.guard.link_down("b", a.now)
    for _ in range(int(after_seconds / 0.1)):
        a.hear("c", HeartbeatReply(2, 0))
        a.wait(0.1)
    assert chunks(a) == []
    a.guard.link_up("b")
    a.wait(0.1)
    return chunks(a)


@pytest.mark.parametrize("seconds", [0.1, 30.0])
def test_a_snapshot_goes_on_where_its_link_broke(far_behind: ScriptedMember, seconds: float) -> None:
    a = far_behind
    sent = chunks(a)
    a.hear("b", SnapshotReply(2, sent[0].stream, 5))
    sent += chunks(a)
    assert reconnected(a, after_seconds=seconds) == [sent[0]], "it asks how far the follower has come"
    a.hear("b", SnapshotReply(2, sent[0].stream, 7))
    again = chunks(a)
    assert again[: len(sent) - 7] == sent[7:]
    assert [chunk.number for chunk in again] == list(range(7, 23))
    assert {chunk.stream for chunk in again} == {sent[0].stream}


def test_a_follower_that_was_restarted_meanwhile_is_sent_another_stream(far_behind: ScriptedMember) -> None:
    a = far_behind
    sent = chunks(a)
    a.hear("b", SnapshotReply(2, sent[0].stream, 5))
    a.take()
    reconnected(a, after_seconds=0.1)
    a.hear("b", SnapshotReply(2, sent[0].stream, 1))
    a.wait(0.2)
    restarted = chunks(a)
    assert [chunk.number for chunk in restarted] == list(range(16))
    assert restarted[0].stream != sent[0].stream
