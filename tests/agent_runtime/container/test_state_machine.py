"""The lifecycle state machine: the result of each state change and each request in every phase."""

from itertools import product

import pytest

from pyswarm.agent_runtime.container.changes import (
    Ended,
    HasExited,
    HealthChecked,
    LimitsUpdated,
    OomKilled,
    Paused,
    ResetForRestart,
    Started,
    StateChange,
    Unpaused,
)
from pyswarm.agent_runtime.container.lifecycle import (
    TRANSITIONS,
    Action,
    Ignored,
    Request,
    Transition,
    action_for,
    apply_change,
)
from pyswarm.agent_runtime.container.record import ContainerOutcome, ContainerRecord, Created, Exited, ExitRecord, Phase
from pyswarm.agent_runtime.kernel.process import ProcessId
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

NEW = ContainerRecord("c", pb.ContainerConfig(image="i"), Created(1.0, "sha256:0", (), {}))
STARTED = Started(ProcessId(5, 6), 2.0)
EXITED = HasExited(Exited(ExitRecord(0, 3.0)))
ENDED = Ended(ContainerOutcome(7, 3.0, error="because"))
EXAMPLES: dict[type[StateChange], StateChange] = {
    type(fact): fact
    for fact in (
        STARTED,
        EXITED,
        ENDED,
        ResetForRestart(NEW.config, None),
        Paused(),
        Unpaused(),
        OomKilled(1),
        LimitsUpdated(types.Resources(pids=5)),
        HealthChecked(pb.ContainerHealth(status="healthy")),
    )
}


def after(*facts: StateChange) -> ContainerRecord:
    record = NEW
    for fact in facts:
        record, _ = apply_change(record, fact)
    return record


IN_PHASE = {
    Phase.CREATED: NEW,
    Phase.EXITED_EARLY: after(EXITED),
    Phase.RUNNING: after(STARTED),
    Phase.PAUSED: after(STARTED, Paused()),
    Phase.ENDING: after(STARTED, EXITED),
    Phase.STOPPED: after(STARTED, EXITED, ENDED),
}


def test_a_container_that_exits_before_its_unpause_is_recorded_is_not_paused() -> None:
    assert after(STARTED, Paused(), EXITED, Unpaused()).state == pb.CONTAINER_RUNNING


def test_a_whole_lifecycle() -> None:
    record, transitions = NEW, []
    for fact in (STARTED, Paused(), Unpaused(), OomKilled(2), EXITED, ENDED):
        record, move = apply_change(record, fact)
        assert isinstance(move, Transition)
        transitions.append((record.phase, move.event, move.action))
    assert transitions == [
        (Phase.RUNNING, "start", Action.WATCH),
        (Phase.PAUSED, "", Action.NOTHING),
        (Phase.RUNNING, "", Action.NOTHING),
        (Phase.RUNNING, "oom", Action.NOTHING),
        (Phase.ENDING, "", Action.SETTLE),
        (Phase.STOPPED, "die", Action.CLOSE),
    ]
    assert (record.started_at, record.oom_kills, record.outcome) == (2.0, 2, ENDED.outcome)


def test_an_exit_reported_before_the_start_is_handled_after_it() -> None:
    early, move = apply_change(NEW, EXITED)
    assert (early.state, move.action) == (pb.CREATED, Action.NOTHING)
    record, move = apply_change(early, STARTED)
    assert (record.phase, record.exited, move.action) == (Phase.ENDING, EXITED.exited, Action.SETTLE)


def test_a_failed_start_emits_die_and_its_exit_only_releases_it() -> None:
    record, move = apply_change(NEW, ENDED)
    assert (record.phase, move) == (Phase.STOPPED, Transition(Phase.STOPPED, "die", Action.CLOSE))
    assert apply_change(record, EXITED) == (record, Ignored(Action.RELEASE))


@pytest.mark.parametrize("phase", [Phase.ENDING, Phase.STOPPED])
@pytest.mark.parametrize(
    "fact", [EXITED, Paused(), Unpaused(), EXAMPLES[LimitsUpdated]], ids=lambda fact: type(fact).__name__
)
def test_changes_after_the_exit_are_ignored(phase: Phase, fact: StateChange) -> None:
    record, move = apply_change(IN_PHASE[phase], fact)
    assert record is IN_PHASE[phase]
    assert isinstance(move, Ignored)


def test_a_restartable_container_keeps_its_config_and_resets_its_run_state() -> None:
    stopped = after(EXAMPLES[LimitsUpdated], STARTED, OomKilled(1), EXITED, ENDED)
    renewed, _ = apply_change(stopped, ResetForRestart(NEW.config, None))
    assert renewed == after(EXAMPLES[LimitsUpdated])


@pytest.mark.parametrize(("phase", "kind"), list(product(Phase, EXAMPLES)))
def test_every_transition_leads_to_its_declared_phase(phase: Phase, kind: type[StateChange]) -> None:
    before = IN_PHASE[phase]
    assert before.phase is phase
    if (phase, kind) in TRANSITIONS:
        apply_change(before, EXAMPLES[kind])  # which checks it
    else:
        with pytest.raises(AssertionError, match=phase.name):
            apply_change(before, EXAMPLES[kind])


@pytest.mark.parametrize(
    ("requested", "answers"),
    [
        (Request.START, "LAUNCH NOTHING NOTHING NOTHING -"),
        (Request.STOP, "NOTHING END END END NOTHING"),
        (Request.SIGNAL, "- ACT ACT ACT -"),
        (Request.PAUSE, "- ACT - - -"),
        (Request.UNPAUSE, "- - ACT - -"),
        (Request.LIMIT, "ACT ACT ACT - -"),
        (Request.CHECK, "- ACT ACT ACT -"),
        (Request.JOIN, "- ACT - - -"),
        (Request.ATTACH, "- ACT - ACT -"),
        (Request.REMOVE, "ACT - - - ACT"),
        (Request.REMOVE_BY_FORCE, "ACT KILL KILL KILL ACT"),
    ],
)
def test_the_action_for_each_request(requested: Request, answers: str) -> None:
    phases = (Phase.CREATED, Phase.RUNNING, Phase.PAUSED, Phase.ENDING, Phase.STOPPED)
    assert [answer(IN_PHASE[phase], requested) for phase in phases] == answers.split()
    assert answer(IN_PHASE[Phase.EXITED_EARLY], requested) == answers.split()[0]


def answer(record: ContainerRecord, requested: Request) -> str:
    try:
        return action_for(record, requested).name
    except FailedPrecondition:
        return "-"


def test_a_refusal_names_the_container() -> None:
    with pytest.raises(FailedPrecondition, match="container c is running"):
        action_for(IN_PHASE[Phase.RUNNING], Request.REMOVE)
