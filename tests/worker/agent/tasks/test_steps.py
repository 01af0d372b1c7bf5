"""The next step for a task, for each desired state, observed state and container."""

import pytest

from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.healthcheck.state import HealthState
from pyswarm.worker.agent.tasks.steps import Step, final_status, next_step

S = TaskState
CREATED = pb.Container(id="t", state=pb.CREATED)
RUNS = pb.Container(id="t", state=pb.CONTAINER_RUNNING, pid=7)
ENDED = pb.Container(id="t", state=pb.STOPPED, exit_code=1)


@pytest.mark.parametrize(
    ("desired", "state", "container", "step"),
    [
        pytest.param(S.RUNNING, S.ASSIGNED, None, Step.ACCEPT, id="a new task is accepted"),
        pytest.param(S.RUNNING, S.ACCEPTED, None, Step.PREPARE, id="then prepared"),
        pytest.param(S.RUNNING, S.PREPARING, None, Step.PREPARE, id="again after a restart in the middle"),
        pytest.param(S.READY, S.READY, CREATED, Step.WAIT, id="a replacement waits for its turn"),
        pytest.param(S.RUNNING, S.READY, CREATED, Step.START, id="and starts when it comes"),
        pytest.param(S.RUNNING, S.STARTING, CREATED, Step.START, id="also after a restart in the middle"),
        pytest.param(S.RUNNING, S.STARTING, RUNS, Step.RUN, id="then it runs"),
        pytest.param(S.RUNNING, S.STARTING, ENDED, Step.RECORD_EXIT, id="it ended before it was seen to run"),
        pytest.param(S.RUNNING, S.RUNNING, RUNS, Step.WAIT, id="a running task is left alone"),
        pytest.param(S.RUNNING, S.RUNNING, ENDED, Step.RECORD_EXIT, id="its end is noted"),
        pytest.param(S.RUNNING, S.RUNNING, None, Step.LOST, id="a container that vanished is reported"),
        pytest.param(S.SHUTDOWN, S.RUNNING, RUNS, Step.STOP, id="it is stopped when it shall not run"),
        pytest.param(S.SHUTDOWN, S.RUNNING, ENDED, Step.RECORD_EXIT, id="unless it ended by itself first"),
        pytest.param(S.REMOVE, S.ACCEPTED, None, Step.CANCEL, id="one that never ran just ends"),
        pytest.param(S.SHUTDOWN, S.READY, CREATED, Step.CANCEL, id="also when it was prepared"),
        pytest.param(S.SHUTDOWN, S.SHUTDOWN, ENDED, Step.RELEASE, id="what it held is given back"),
    ],
)
def test_desired_state_task_state_and_container_decide_the_step(desired, state, container, step):
    assert next_step(desired, state, container, must_release=True) is step


V = HealthState


@pytest.mark.parametrize(
    ("state", "health", "is_ready", "is_open", "step"),
    [
        pytest.param(S.STARTING, V.STARTING, True, False, Step.WAIT, id="it runs only once it is healthy"),
        pytest.param(S.STARTING, V.PASSING, False, False, Step.WAIT, id="and ready"),
        pytest.param(S.STARTING, V.PASSING, True, False, Step.RUN, id="and then it does"),
        pytest.param(S.STARTING, V.FAILING, True, False, Step.UNHEALTHY, id="one that never gets well is stopped"),
        pytest.param(S.RUNNING, V.FAILING, True, True, Step.UNHEALTHY, id="one that fell ill is stopped"),
        pytest.param(S.RUNNING, V.PASSING, False, True, Step.UNPUBLISH, id="one that is not ready gets no connections"),
        pytest.param(S.RUNNING, V.PASSING, False, False, Step.WAIT, id="until it is"),
        pytest.param(S.RUNNING, V.PASSING, True, False, Step.REPUBLISH, id="and gets them again"),
    ],
)
def test_probe_results_decide_the_step(state, health, is_ready, is_open, step):
    assert (
        next_step(S.RUNNING, state, RUNS, must_release=True, health=health, is_ready=is_ready, is_open=is_open) is step
    )


def test_a_requested_stop_takes_precedence_over_an_unhealthy_status():
    assert next_step(S.SHUTDOWN, S.RUNNING, RUNS, must_release=True, health=V.FAILING) is Step.STOP


def test_an_ended_task_that_holds_nothing_waits_to_be_forgotten():
    assert next_step(S.REMOVE, S.FAILED, None, must_release=False) is Step.WAIT


def test_the_exit_of_a_container_determines_the_final_status():
    assert final_status(pb.Container(exit_code=0), was_requested=False)[0] is S.COMPLETE
    assert final_status(pb.Container(exit_code=137), was_requested=True)[0] is S.SHUTDOWN
    state, _, err = final_status(pb.Container(exit_code=137, oom_killed=True), was_requested=False)
    assert state is S.FAILED
    assert "out of memory" in err
    assert (
        final_status(pb.Container(exit_code=127, error="no such file: /x"), was_requested=False)[2]
        == "no such file: /x"
    )


def test_a_task_that_fails_with_a_full_layer_says_so():
    container = pb.Container(exit_code=1, layer_full=True, config={"layer_limit_bytes": 32 << 20})
    assert final_status(container, was_requested=False)[2] == "writable layer full (32MiB): task: non-zero exit (1)"
