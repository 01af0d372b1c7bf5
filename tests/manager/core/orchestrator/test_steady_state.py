"""The shortcut for services that need no decision never hides one."""

import pytest
from lib.specs.builders import a_node, a_revision, a_service, a_task, counting_ids
from msgspec.structs import replace

from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.manager.core.orchestrator.steady_state import is_steady, stays_steady
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.conditions import DAEMON_UNRESPONSIVE, NodeCondition
from pyswarm.proto.model.objects import Move, Task, UpdateStatus
from pyswarm.proto.model.states import Availability, NodeState, TaskState, UpdateState

WEB = a_service("web", replicas=2, spec_version=2, constraints=("node.labels.retired!=yes",))
OLD = a_revision(a_service("web", image="registry.lab:5000/web:0"))
IMPAIRED = a_node("impaired")
NODES = (
    a_node("ready"),
    a_node("unknown", state=NodeState.UNKNOWN),
    a_node("down", state=NodeState.DOWN),
    a_node("drained", availability=Availability.DRAIN),
    a_node("retired", labels={"retired": "yes"}),
    replace(IMPAIRED, status=replace(IMPAIRED.status, conditions=(NodeCondition(DAEMON_UNRESPONSIVE),))),
)
FIRST = a_task("t1", service=WEB, slot=1, node="ready")
SECOND = a_task("t2", service=WEB, slot=2, node="ready")


@pytest.mark.parametrize(
    "tasks",
    [
        pytest.param([SECOND], id="running"),
        pytest.param([a_task("t2", service=WEB, slot=2, state=TaskState.PENDING)], id="waiting for a node"),
        pytest.param([a_task("t2", service=WEB, slot=2, node="unknown", state=TaskState.STARTING)], id="starting"),
        pytest.param(
            [SECOND, a_task("t0", slot=2, node="down", state=TaskState.FAILED, desired=TaskState.SHUTDOWN)],
            id="with history",
        ),
    ],
)
def test_a_service_whose_slots_all_have_their_task_is_steady(tasks: list[Task]) -> None:
    assert is_steady(Snapshot.of(*NODES, WEB, a_revision(WEB), FIRST, *tasks), WEB)


def variants(task: Task) -> list[Task]:
    """Return the task with each single deviation, on each kind of node."""
    changed = [
        *(replace(task, status=replace(task.status, state=state)) for state in TaskState),
        *(replace(task, desired_state=state) for state in (TaskState.READY, TaskState.SHUTDOWN, TaskState.REMOVE)),
        *(replace(task, slot=slot) for slot in (1, 3)),
        replace(task, spec_version=1),
        replace(task, move=Move("rebalancing", 1.0)),
    ]
    return [replace(each, node_id=id) for each in changed for id in ("", "removed", *(node.id for node in NODES))]


def assert_hides_nothing(*tasks: Task, update: UpdateState = UpdateState.UNSET) -> None:
    service = replace(WEB, update_status=UpdateStatus(update))
    snapshot = Snapshot.of(*NODES, service, OLD, a_revision(WEB), *tasks)
    if is_steady(snapshot, service):
        plan = reconcile(snapshot, service, now=2.0, new_id=counting_ids().__next__)
        assert (plan.changes, plan.recheck_at) == ((), None), tasks


def test_no_deviation_of_one_task_that_needs_a_decision_counts_as_steady() -> None:
    assert_hides_nothing(FIRST)
    for task in variants(SECOND):
        assert_hides_nothing(FIRST, task)


def test_no_further_task_that_needs_a_decision_counts_as_steady() -> None:
    for task in variants(replace(SECOND, id="t3")):
        assert_hides_nothing(FIRST, SECOND, task)
        assert_hides_nothing(FIRST, SECOND, replace(task, desired_state=TaskState.SHUTDOWN))


@pytest.mark.parametrize("state", UpdateState)
def test_an_update_that_has_to_be_finished_does_not_count_as_steady(state: UpdateState) -> None:
    assert_hides_nothing(FIRST, SECOND, update=state)


@pytest.mark.parametrize("old", [SECOND, a_task("t2", service=WEB, slot=2, state=TaskState.PENDING)])
def test_a_change_that_is_said_to_keep_a_service_steady_does(old: Task) -> None:
    kept = 0
    for new in variants(old):
        snapshot = Snapshot.of(*NODES, WEB, FIRST, new)
        if stays_steady(snapshot, old, new):
            assert is_steady(snapshot, WEB), new
            kept += 1
    assert kept
