"""The lifecycle state machine: the result of each state change and each request in every phase."""

from itertools import product

import pytest

from pyswarm.agent_runtime.container.facts import (
    Checked,
    Ended,
    Fact,
    Froze,
    HasExited,
    Limited,
    RanOutOfMemory,
    Renewed,
    Started,
    Thawed,
)
from pyswarm.agent_runtime.container.life import LIFE, Do, Move, TooLate, Wish, grant, learn
from pyswarm.agent_runtime.container.record import Created, Ending, Exited, ExitRecord, Phase, Record
from pyswarm.agent_runtime.kernel.process import ProcessId
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

NEW = Record("c", pb.ContainerConfig(image="i"), Created(1.0, "sha256:0", (), {}))
STARTED = Started(ProcessId(5, 6), 2.0)
EXITED = HasExited(Exited(ExitRecord(0, 3.0)))
ENDED = Ended(Ending(7, 3.0, error="because"))
EXAMPLES: dict[type[Fact], Fact] = {
    type(fact): fact
    for fact in (
        STARTED,
        EXITED,
        ENDED,
        Renewed(NEW.config, None),
        Froze(),
        Thawed(),
        RanOutOfMemory(1),
        Limited(types.Resources(pids=5)),
        Checked(pb.ContainerHealth(status="healthy")),
    )
}


def after(*facts: Fact) -> Record:
    record = NEW
    for fact in facts:
        record, _ = learn(record, fact)
    return record


IN_PHASE = {
    Phase.CREATED: NEW,
    Phase.GONE_EARLY: after(EXITED),
    Phase.RUNNING: after(STARTED),
    Phase.PAUSED: after(STARTED, Froze()),
    Phase.ENDING: after(STARTED, EXITED),
    Phase.STOPPED: after(STARTED, EXITED, ENDED),
}


def test_a_whole_life() -> None:
    record, told = NEW, []
    for fact in (STARTED, Froze(), Thawed(), RanOutOfMemory(2), EXITED, ENDED):
        record, move = learn(record, fact)
        assert isinstance(move, Move)
        told.append((record.phase, move.told, move.do))
    assert told == [
        (Phase.RUNNING, "start", Do.WATCH),
        (Phase.PAUSED, "", Do.NOTHING),
        (Phase.RUNNING, "", Do.NOTHING),
        (Phase.RUNNING, "oom", Do.NOTHING),
        (Phase.ENDING, "", Do.SETTLE),
        (Phase.STOPPED, "die", Do.CLOSE),
    ]
    assert (record.started_at, record.oom_kills, record.outcome) == (2.0, 2, ENDED.outcome)


def test_an_end_that_is_heard_of_before_the_start_is_settled_after_it() -> None:
    early, move = learn(NEW, EXITED)
    assert (early.state, move.do) == (pb.CREATED, Do.NOTHING)
    record, move = learn(early, STARTED)
    assert (record.phase, record.exited, move.do) == (Phase.ENDING, EXITED.exited, Do.SETTLE)


def test_what_could_not_be_started_is_told_and_its_exit_only_releases_it() -> None:
    record, move = learn(NEW, ENDED)
    assert (record.phase, move) == (Phase.STOPPED, Move(Phase.STOPPED, "die", Do.CLOSE))
    assert learn(record, EXITED) == (record, TooLate(Do.RELEASE))


@pytest.mark.parametrize("phase", [Phase.ENDING, Phase.STOPPED])
@pytest.mark.parametrize("fact", [EXITED, Froze(), Thawed(), EXAMPLES[Limited]], ids=lambda fact: type(fact).__name__)
def test_what_comes_after_the_end_changes_nothing(phase: Phase, fact: Fact) -> None:
    record, move = learn(IN_PHASE[phase], fact)
    assert record is IN_PHASE[phase]
    assert isinstance(move, TooLate)


def test_a_container_that_may_run_again_keeps_what_it_is_and_forgets_how_it_ran() -> None:
    stopped = after(EXAMPLES[Limited], STARTED, RanOutOfMemory(1), EXITED, ENDED)
    renewed, _ = learn(stopped, Renewed(NEW.config, None))
    assert renewed == after(EXAMPLES[Limited])


@pytest.mark.parametrize(("phase", "kind"), list(product(Phase, EXAMPLES)))
def test_every_row_of_the_table_leads_where_it_says(phase: Phase, kind: type[Fact]) -> None:
    before = IN_PHASE[phase]
    assert before.phase is phase
    if (phase, kind) in LIFE:
        learn(before, EXAMPLES[kind])  # which checks it
    else:
        with pytest.raises(AssertionError, match=phase.name):
            learn(before, EXAMPLES[kind])


@pytest.mark.parametrize(
    ("wish", "answers"),
    [
        (Wish.START, "LAUNCH NOTHING NOTHING NOTHING -"),
        (Wish.STOP, "NOTHING END END END NOTHING"),
        (Wish.SIGNAL, "- ACT ACT ACT -"),
        (Wish.PAUSE, "- ACT - - -"),
        (Wish.UNPAUSE, "- - ACT - -"),
        (Wish.LIMIT, "ACT ACT ACT - -"),
        (Wish.CHECK, "- ACT ACT ACT -"),
        (Wish.JOIN, "- ACT - - -"),
        (Wish.ATTACH, "- ACT - ACT -"),
        (Wish.REMOVE, "ACT - - - ACT"),
        (Wish.REMOVE_BY_FORCE, "ACT KILL KILL KILL ACT"),
    ],
)
def test_what_is_done_for_a_wish(wish: Wish, answers: str) -> None:
    phases = (Phase.CREATED, Phase.RUNNING, Phase.PAUSED, Phase.ENDING, Phase.STOPPED)
    assert [answer(IN_PHASE[phase], wish) for phase in phases] == answers.split()
    assert answer(IN_PHASE[Phase.GONE_EARLY], wish) == answers.split()[0]


def answer(record: Record, wish: Wish) -> str:
    try:
        return grant(record, wish).name
    except FailedPrecondition:
        return "-"


def test_a_refusal_names_the_container() -> None:
    with pytest.raises(FailedPrecondition, match="container c is running"):
        grant(IN_PHASE[Phase.RUNNING], Wish.REMOVE)
