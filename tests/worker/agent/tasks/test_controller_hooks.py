"""A task's post-start hooks, and the client of a one-off task."""

import pytest
from lib.fakes.task_harness import TaskHarness
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.proto.model.spec import Hook, OneOff, PortConfig
from pyswarm.proto.model.states import TaskState
from pyswarm.worker.agent.tasks import attached_client, post_start
from pyswarm.worker.runtime.port import ExecResult


def with_hooks(driven: TaskHarness, *, finished: int = 0) -> None:
    spec = driven.accepted.spec
    container = replace(spec.container_spec, post_start=(Hook(("first",)), Hook(("second",))))
    driven.accepted = replace(
        driven.accepted,
        spec=replace(spec, container_spec=container),
        ports=(PortConfig(published_port=8080, target_port=80),),
        finished_hooks=finished,
    )
    driven.controller = driven.make()


@pytest.mark.parametrize("finished", [0, 1, 2])
async def test_the_unfinished_hooks_run_in_order_before_the_task_does(driven: TaskHarness, finished: int):
    with_hooks(driven, finished=finished)
    driven.start()
    await driven.until(TaskState.RUNNING)
    assert driven.runtime.executed == [("first",), ("second",)][finished:]


async def test_a_failing_hook_fails_the_task_with_its_output(driven: TaskHarness, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(post_start, "_EXIT_NOTICE_SECONDS", 0.001)
    with_hooks(driven)
    driven.runtime.exec_answer = ExecResult(3, b"no table\n")
    driven.start()
    await driven.until(TaskState.FAILED)
    assert driven.reports[-1].err == "post_start hook 1 exited with status 3; its output: no table"
    assert (driven.runtime.executed, driven.network.published) == ([("first",)], {})


async def test_a_one_off_task_runs_only_while_it_has_a_client(driven: TaskHarness, monkeypatch: pytest.MonkeyPatch):
    driven.accepted = replace(driven.accepted, spec=replace(driven.accepted.spec, one_off=OneOff(is_attached=True)))
    driven.controller = driven.make()
    driven.start()
    await eventually(lambda: any("its client" in report.message for report in driven.reports))
    assert "start" not in driven.runtime.calls
    with driven.controller.client.attached():
        await driven.until(TaskState.RUNNING)
        monkeypatch.setattr(attached_client, "ABANDONED_SECONDS", 0.001)
    await driven.until(TaskState.FAILED)
    assert "client has been gone" in driven.reports[-1].err
    assert "stop" in driven.runtime.calls
