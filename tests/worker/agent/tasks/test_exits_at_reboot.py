"""A server that exits with 0 on the SIGTERM of a shutdown has not completed, even if the agent was stopped first."""

from asyncio import sleep as elapse
from pathlib import Path

import pytest
from lib.fakes.companion_node import companion_node, task_with
from lib.sim.virtual_time import on_a_virtual_clock
from msgspec.structs import replace

from pyswarm.proto.model.spec import RestartPolicy
from pyswarm.proto.model.states import RestartCondition, TaskState
from pyswarm.worker.agent.tasks import controller


@pytest.mark.parametrize(
    ("job_iteration", "is_rebooted", "state"),
    [
        (0, True, TaskState.SHUTDOWN),
        (0, False, TaskState.COMPLETE),
        (1, True, TaskState.COMPLETE),  # a job must not run twice
    ],
)
@on_a_virtual_clock
async def test_an_exit_that_is_first_seen_after_a_reboot_is_no_completion(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, job_iteration: int, is_rebooted: bool, state: TaskState
):
    accepted = task_with()
    spec = replace(accepted.spec, restart_policy=RestartPolicy(RestartCondition.ON_FAILURE))
    async with companion_node(tmp_path) as node:
        node.agent.assign(replace(accepted, spec=spec, task=replace(accepted.task, job_iteration=job_iteration)))
        await elapse(1)
        await node.kill_agent()
        node.runtime.exit(accepted.task.id, 0)
        if is_rebooted:
            monkeypatch.setattr(controller, "boot_identity", lambda: "the next boot")
        await node.start_agent()
        await elapse(1)
        assert node.status().state is state
