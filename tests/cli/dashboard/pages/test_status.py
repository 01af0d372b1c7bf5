"""Which status a service, task or node gets."""

import pytest
from msgspec.structs import replace

from pyswarm.cli.dashboard.pages.status import node_status, service_status, task_status
from pyswarm.cli.dashboard.records import Restarts, TaskCounts
from pyswarm.cli.records import ServiceRow
from pyswarm.proto.model.health import ServiceHealth
from pyswarm.proto.model.objects import Node, NodeStatus, Service, Task, TaskStatus, UpdateStatus
from pyswarm.proto.model.spec import NodeSpec
from pyswarm.proto.model.states import Availability, NodeState, TaskState, UpdateState

READY = Node("n", status=NodeStatus(NodeState.READY))


@pytest.mark.parametrize(
    ("state", "reason", "serving", "update", "expected"),
    [
        ("serving", "ready", 2, UpdateState.UNSET, "ok Serving"),
        ("serving", "restarted", 2, UpdateState.UNSET, "ok Serving"),
        ("serving", "unstable", 2, UpdateState.UNSET, "warn Unstable"),
        ("crash loop", "keeps-exiting", 0, UpdateState.UNSET, "bad Crash loop"),
        ("crash loop", "keeps-exiting", 1, UpdateState.UNSET, "warn Crash loop"),
        ("down", "unschedulable", 0, UpdateState.UNSET, "bad Down"),
        ("degraded", "unschedulable", 1, UpdateState.UNSET, "warn Degraded"),
        ("starting", "starting", 0, UpdateState.UNSET, "busy Starting"),
        ("starting", "updating", 1, UpdateState.UPDATING, "busy Updating"),
        ("serving", "updating", 2, UpdateState.ROLLBACK_STARTED, "busy Rolling back"),
        ("serving", "update-paused", 2, UpdateState.PAUSED, "warn Update paused"),
        ("starting", "held", 0, UpdateState.UNSET, "busy Waiting"),
        ("down", "blocked", 0, UpdateState.UNSET, "bad Down"),
        ("completed", "scaled-to-zero", 0, UpdateState.UNSET, "idle No replicas"),
        ("completed", "exited", 0, UpdateState.UNSET, "done Completed"),
        ("down", "job-failed", 0, UpdateState.UNSET, "bad Failed"),
        ("hibernating", "of-a-later-version", 0, UpdateState.UNSET, "idle Hibernating"),
    ],
)
def test_service_status(state: str, reason: str, serving: int, update: UpdateState, expected: str) -> None:
    health = ServiceHealth(state, reason, serving=serving)
    row = ServiceRow(Service("s", update_status=UpdateStatus(update)), serving, 2, health=health)
    status = service_status(row, TaskCounts())
    assert f"{status.tone} {status.label}" == expected


@pytest.mark.parametrize(
    ("state", "restarts", "expected"),
    [
        (TaskState.READY, Restarts(1, cause="exit 3"), "bad Restarting exit 3 · 1 restart · waiting for the restart"),
        (TaskState.READY, Restarts(4, "exit 3"), "bad Restarting exit 3 · 4 restarts in a row"),
        (TaskState.READY, None, "warn Restarting waiting for the restart"),  # as from an older manager
        (TaskState.RUNNING, Restarts(1, cause="exit 3"), "ok Running exit 3 · 1 restart"),
        (
            TaskState.RUNNING,
            Restarts(2, cause="exit 3", is_crash_loop=True),
            "warn Crash loop exit 3 · 2 restarts",
        ),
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
