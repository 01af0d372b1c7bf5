"""The outcomes of proposals and reads when leadership is lost or not confirmed."""

import asyncio
from pathlib import Path

import pytest
from lib.nemesis.linearizability import Write
from lib.raft.raft_lab import Ledger, RaftLab
from lib.sim.host import process_of
from lib.sim.registers import payload_of
from lib.sim.simulation import Simulation, play
from msgspec.structs import replace

from pyswarm.manager.raft.engine import RaftSettings
from pyswarm.manager.raft.guard.core import APPEND_BATCH_BYTES
from pyswarm.manager.raft.proposals import Proposal, Proposals
from pyswarm.manager.raft.reads import READS_MAX, Reads
from pyswarm.manager.raft.records.commands import encode_batch
from pyswarm.manager.raft.records.rules import ALL_RULES, Rules
from pyswarm.proto.errors import Internal, NotLeader, OutcomeUnknown, Unavailable


class HeartbeatRounds:
    def __init__(self) -> None:
        self.begun = 0

    def begin_round(self) -> int:
        self.begun += 1
        return self.begun


async def error_when_deposed(future_of: str, rules: Rules = ALL_RULES) -> BaseException | None:
    proposals = Proposals(1024, 1, rules)
    first, second = (Proposal(b"x", asyncio.get_running_loop().create_future(), deadline=10.0) for _ in range(2))
    proposals.waiting.append(first)
    proposals.next_batches()
    proposals.waiting.append(second)
    proposals.leadership_lost("node-b")
    return {"under way": first, "waiting": second}[future_of].outcome.exception()


async def test_losing_leadership_makes_in_flight_proposals_unknown_and_rejects_queued_ones() -> None:
    """S13."""
    assert isinstance(await error_when_deposed("under way"), OutcomeUnknown)
    assert isinstance(await error_when_deposed("waiting"), NotLeader)


async def test_a_missed_deadline_reports_whether_the_write_may_be_committed() -> None:
    proposals = Proposals(1024, 1)
    submitted, waiting, patient = (
        Proposal(b"x", asyncio.get_running_loop().create_future(), deadline) for deadline in (10.0, 10.0, 11.0)
    )
    proposals.waiting.append(submitted)
    proposals.next_batches()
    proposals.waiting += [waiting, patient]
    proposals.expire(9.9)
    assert not any(p.outcome.done() for p in (submitted, waiting, patient))
    proposals.expire(10.0)
    assert isinstance(submitted.outcome.exception(), OutcomeUnknown)
    assert isinstance(waiting.outcome.exception(), Unavailable)
    assert list(proposals.waiting) == [patient]
    assert not patient.outcome.done()


async def test_without_the_rule_a_write_that_may_be_committed_is_called_refused() -> None:
    rules = replace(ALL_RULES, unknown_when_deposed=False)
    assert isinstance(await error_when_deposed("under way", rules), NotLeader)


@pytest.mark.parametrize(("is_in_force", "answered"), [(True, False), (False, True)])
async def test_a_read_is_not_answered_before_its_round_is_confirmed(*, is_in_force: bool, answered: bool) -> None:
    reads = Reads(replace(ALL_RULES, confirm_reads=is_in_force))
    read = reads.add()
    reads.set_index(read, 7)
    reads.begin(HeartbeatRounds())
    reads.settle(confirmed=0, applied=9)
    assert read.outcome.done() is answered
    reads.settle(confirmed=1, applied=9)
    assert read.outcome.result() == 7


async def test_a_read_waits_for_a_round_begun_after_it_and_for_its_index() -> None:
    reads, rounds = Reads(), HeartbeatRounds()
    early = reads.add()
    reads.set_index(early, 5)
    reads.begin(rounds)
    late = reads.add()
    reads.set_index(late, 6)
    reads.settle(confirmed=1, applied=4)
    assert not early.outcome.done(), "what it must see is not applied yet"
    reads.begin(rounds)
    reads.settle(confirmed=1, applied=9)
    assert early.outcome.done()
    assert not late.outcome.done(), "a reply to an older heartbeat does not confirm a later read"
    reads.settle(confirmed=2, applied=9)
    assert late.outcome.result() == 6


async def test_a_deposed_leader_answers_no_read_that_waits() -> None:
    reads = Reads()
    read = reads.add()
    reads.set_index(read, 5)
    reads.begin(HeartbeatRounds())
    reads.refuse(NotLeader(leader="node-b"))
    reads.settle(confirmed=9, applied=9)
    with pytest.raises(NotLeader):
        read.outcome.result()


async def test_reads_that_wait_are_bounded() -> None:
    reads = Reads()
    waiting = [reads.add() for _ in range(READS_MAX)]
    with pytest.raises(Unavailable, match="too many reads"):
        reads.add()
    reads.drop(waiting[0])
    assert reads.add().round == 0


async def test_no_entry_is_larger_than_a_batch_of_the_core() -> None:
    """S7: the core splits a larger one into parts, and finishes it twice."""
    settings = RaftSettings()
    proposals = Proposals(settings.entry_bytes_max, settings.entry_proposals_max, ALL_RULES)
    largest = bytes(settings.payload_bytes_max)
    for payload in (b"x", largest, largest, bytes(settings.entry_bytes_max - 1), b"x"):
        proposals.waiting.append(Proposal(payload, asyncio.get_running_loop().create_future(), deadline=10.0))
    sizes = []
    while batches := proposals.next_batches():
        for batch in batches:
            sizes.append(len(encode_batch([p.payload for p in batch])))
            proposals.committed(batch, 1, [b""] * len(batch))
    assert len(sizes) >= 4
    assert all(size < APPEND_BATCH_BYTES for size in sizes)


class FailingLedger(Ledger):
    tries = 0

    def apply(self, index: int, payload: bytes) -> bytes:
        if payload == b"poison":
            self.tries += 1
            raise ValueError("a defect of the state machine")
        return super().apply(index, payload)


async def test_what_raises_while_it_is_applied_stops_the_member_and_is_not_applied_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """S8: the core would try it again at every tick, and apply nothing behind it, on all members."""
    monkeypatch.setattr("lib.raft.raft_lab.Ledger", FailingLedger)
    lab = RaftLab(tmp_path)
    member = await lab.first()
    with pytest.raises(OutcomeUnknown):
        await member.engine.propose(b"poison")
    assert member.task is not None
    with pytest.raises(Internal, match="a defect of the state machine"):
        await member.task
    member.task = None
    assert isinstance(member.ledger, FailingLedger)
    assert member.ledger.tries == 1


def test_a_fresh_leader_answers_no_read_before_an_entry_of_its_own_term_is_applied() -> None:
    """Rule `ready_before_reads`: its commit index may lag behind what the leader before it acknowledged."""

    async def course(group: Simulation) -> None:
        group.found()
        leader = await group.elected()
        # Its first entry waits for the disks; heartbeats, which confirm that it leads, do not.
        for host in group.hosts:
            host.stall_until = asyncio.get_running_loop().time() + 1.0
        read = leader.serve(process_of(leader).engine.read_barrier())
        await asyncio.wait({read}, timeout=0.4)
        assert not read.done()
        await read

    play(course, rules=ALL_RULES)


def test_a_stall_of_all_managers_does_not_count_as_a_timeout() -> None:
    """As on a paused or overloaded machine: no leader is deposed, and no write is rejected."""

    async def course(group: Simulation) -> None:
        group.found()
        leader = await group.elected()
        engine = process_of(leader).engine
        await leader.serve(engine.read_barrier())
        term = engine.leadership.term
        for seconds in (0.5, 1.0, 5.0):
            asyncio.get_running_loop().hold(seconds)  # type: ignore[attr-defined]
            await leader.serve(engine.add_member(leader.member))  # which it is already, if others are in reach
            await leader.serve(engine.propose(payload_of(int(seconds * 10), "x", Write("kept")), timeout_seconds=60.0))
            await leader.serve(engine.read_barrier())
            assert (engine.leadership.is_leader, engine.leadership.term) == (True, term)

    play(course)


def test_a_stalled_leader_proposes_nothing_until_its_leadership_is_confirmed() -> None:
    """A leader elected meanwhile would depose it, and the outcome of the write would be unknown."""

    async def course(group: Simulation) -> None:
        group.found()
        former = await group.elected()
        await former.serve(process_of(former).engine.read_barrier())
        former.pause()
        await group.until(lambda: group.leader() is not former)
        former.resume()
        with pytest.raises(NotLeader):
            await former.serve(process_of(former).engine.propose(payload_of(1, "x", Write("late"))))

    play(course)


def test_a_stalled_leader_repeats_a_lost_heartbeat_round() -> None:
    async def course(group: Simulation) -> None:
        group.found()
        leader = await group.elected()
        engine = process_of(leader).engine
        await leader.serve(engine.read_barrier())
        asyncio.get_running_loop().hold(1.0)  # type: ignore[attr-defined]
        group.network.part([[leader.name], [host.name for host in group.hosts if host is not leader]])
        write = leader.serve(engine.propose(payload_of(1, "x", Write("kept")), timeout_seconds=3.0))
        await asyncio.wait({write}, timeout=0.2)
        group.network.heal()
        await write

    play(course)
