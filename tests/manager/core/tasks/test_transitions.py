"""The table of who may move a task: one owner a state, no way back, no way out of the end."""

from itertools import product

from pyswarm.manager.core.tasks.transitions import OWNER, TARGET_STATES, Actor, may_change, with_desired_state
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import TaskState


def test_every_non_terminal_state_has_one_owning_component():
    leavable = {s for s in TaskState if not s.is_terminal}
    assert set(OWNER) == leavable


def test_states_only_grow_and_ends_are_final():
    for at, to, by in product(TaskState, TaskState, Actor):
        if may_change(at, to, by):
            assert to >= at
            assert not at.is_terminal


def test_only_the_agent_reports_how_a_task_ran():
    for state in (TaskState.RUNNING, TaskState.FAILED, TaskState.COMPLETE):
        assert [by for by in Actor if state in TARGET_STATES[by]] == [Actor.AGENT]


def test_the_desired_state_only_grows():
    task = Task(id="t", desired_state=TaskState.SHUTDOWN)
    assert with_desired_state(task, TaskState.RUNNING) is task
    assert with_desired_state(task, TaskState.REMOVE).desired_state is TaskState.REMOVE
