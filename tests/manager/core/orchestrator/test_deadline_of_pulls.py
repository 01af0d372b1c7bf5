"""An update's progress deadline counts from a task's last progress, so a long pull does not fail the update."""

import pytest
from lib.specs.builders import a_service, a_task
from msgspec.structs import replace

from pyswarm.manager.core.orchestrator.updates.progress import is_overdue
from pyswarm.proto.model.spec import UpdateConfig
from pyswarm.proto.model.states import TaskState

PULLING = "preparing: pulling web:1: 120 of 260 MB"


@pytest.mark.parametrize(
    ("state", "message", "err", "due_at"),
    [
        (TaskState.PREPARING, PULLING, "", 1600),
        (TaskState.PREPARING, PULLING, "cannot reach the registry", 600),
        (TaskState.STARTING, "starting: waiting for its health check", "", 1500),
        (TaskState.PENDING, "waiting for a node", "", 600),
    ],
)
def test_a_task_is_overdue_after_its_progress_deadline(state: TaskState, message: str, err: str, due_at: float):
    task = a_task(state=state, since=900, err=err)
    task = replace(task, updated_at=1000, status=replace(task.status, message=message))
    overdue = [is_overdue(a_service(), task, UpdateConfig(), now) for now in (due_at - 1, due_at)]
    assert overdue == [False, True]
