"""Which status a service, task or node gets."""

from typing import Any

import pytest
from msgspec.structs import replace

from pyswarm.cli.dashboard.pages.status import node_status, service_status, task_status
from pyswarm.cli.dashboard.records import Restarts, TaskCounts
from pyswarm.cli.records import ServiceRow
from pyswarm.proto.model.objects import Hold, JobStatus, Node, NodeStatus, Service, Task, TaskStatus, UpdateStatus
from pyswarm.proto.model.spec import NodeSpec, ReplicatedJob, ServiceMode, ServiceSpec
from pyswarm.proto.model.states import Availability, JobState, NodeState, TaskState, UpdateState

JOB = ServiceSpec(mode=ServiceMode(replicated_job=ReplicatedJob()))
READY = Node("n", status=NodeStatus(NodeState.READY))


@pytest.mark.parametrize(
    ("running", "desired", "counts", "fields", "expected"),
    [
        (2, 2, TaskCounts(), {}, "ok Running"),
        (2, 2, TaskCounts(failed=1, problem="exit 1"), {}, "ok Running"),
        (2, 2, TaskCounts(failed=3, problem="exit 1"), {}, "warn Unstable"),
        (0, 2, TaskCounts(starting=2, restarts=Restarts(1)), {}, "bad Restarting"),
        (1, 2, TaskCounts(starting=1, restarts=Restarts(1)), {}, "warn Restarting"),
        (0, 1, TaskCounts(pending=1, problem="no node", restarts=Restarts(1)), {}, "bad Down"),
        (2, 2, TaskCounts(restarts=Restarts(1, is_running=True)), {}, "ok Running"),
        (2, 2, TaskCounts(restarts=Restarts(2, is_running=True)), {}, "warn Unstable"),
        (0, 2, TaskCounts(starting=2), {}, "busy Starting"),
        (1, 2, TaskCounts(pending=1, problem="no node"), {}, "warn Degraded"),
        (0, 2, TaskCounts(starting=2, problem="exit 1"), {}, "bad Down"),
        (0, 2, TaskCounts(), {}, "bad Down"),
        (0, 0, TaskCounts(), {}, "idle No replicas"),
        (1, 2, TaskCounts(starting=1), {"update_status": UpdateStatus(UpdateState.UPDATING)}, "busy Updating"),
        (2, 2, TaskCounts(), {"update_status": UpdateStatus(UpdateState.PAUSED)}, "warn Update paused"),
        (0, 2, TaskCounts(), {"hold": Hold("db is starting")}, "busy Waiting"),
        (0, 2, TaskCounts(), {"hold": Hold("db is missing", "Create it.")}, "warn Waiting"),
        (0, 1, TaskCounts(), {"spec": JOB, "job_status": JobStatus(1, JobState.COMPLETE)}, "done Complete"),
        (0, 1, TaskCounts(), {"spec": JOB, "job_status": JobStatus(1, JobState.FAILED)}, "bad Failed"),
    ],
)
def test_service_status(running: int, desired: int, counts: TaskCounts, fields: dict[str, Any], expected: str) -> None:
    status = service_status(ServiceRow(Service("s", **fields), running, desired), counts)
    assert f"{status.tone} {status.label}" == expected


@pytest.mark.parametrize(
    ("state", "restarts", "expected"),
    [
        (TaskState.READY, Restarts(1, cause="exit 3"), "bad Restarting exit 3 · 1 restart · waiting for the restart"),
        (TaskState.READY, Restarts(4, True, 56, "exit 3"), "bad Restarting exit 3 · 4+ restarts in a row, attempt 57"),
        (TaskState.READY, None, "warn Restarting waiting for the restart"),  # as from an older manager
        (TaskState.RUNNING, Restarts(1, cause="exit 3"), "ok Running exit 3 · 1 restart"),
        (TaskState.RUNNING, Restarts(2, cause="exit 3"), "warn Unstable exit 3 · 2 restarts in a row"),
    ],
)
def test_a_task_in_a_crash_loop_is_not_shown_as_ready(state: TaskState, restarts: Restarts, expected: str) -> None:
    status = task_status(Task("t", status=TaskStatus(state), desired_state=state, start_after=5), READY, restarts)
    assert f"{status.tone} {status.label} {status.detail}".startswith(expected)


def test_a_task_on_a_node_that_is_down_is_not_shown_as_running() -> None:
    task = Task("t", status=TaskStatus(TaskState.RUNNING))
    assert task_status(task, READY).label == "Running"
    assert task_status(task, replace(READY, status=NodeStatus(NodeState.DOWN))).label == "Node down"


def test_a_node_is_draining_until_its_last_task_has_stopped() -> None:
    node = replace(READY, spec=NodeSpec(availability=Availability.DRAIN))
    assert node_status(node, TaskCounts(stopping=1)).label == "Draining"
    assert node_status(node, TaskCounts()).label == "Drained"
