"""What the agent makes of a task that it finds after a reboot."""

import sys
from asyncio import sleep as elapse
from pathlib import Path

import pytest
from lib.fakes.companion_node import companion_node, init, task_with
from lib.sim.virtual_time import on_a_virtual_clock
from msgspec.structs import replace

from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.spec import RestartPolicy
from pyswarm.proto.model.states import RestartCondition, TaskState
from pyswarm.worker.agent.tasks import record
from pyswarm.worker.agent.tasks.record import boot_identity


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
    """A server may exit with 0 on the SIGTERM of a shutdown, after the agent was stopped."""
    accepted = task_with()
    spec = replace(accepted.spec, restart_policy=RestartPolicy(RestartCondition.ON_FAILURE))
    async with companion_node(tmp_path) as node:
        node.agent.assign(replace(accepted, spec=spec, task=replace(accepted.task, job_iteration=job_iteration)))
        await elapse(1)
        await node.kill_agent()
        node.runtime.exit(accepted.task.id, 0)
        if is_rebooted:
            monkeypatch.setattr(record, "machine_identity", lambda: "the next boot")
        await node.start_agent()
        await elapse(1)
        assert node.status().state is state


@pytest.mark.parametrize(("is_rebooted", "code"), [(True, ReasonCode.CONTAINER_ERROR), (False, "")])
@on_a_virtual_clock
async def test_a_failure_that_is_first_seen_after_a_reboot_is_not_blamed_on_the_program(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_rebooted: bool, code: str
):
    accepted = task_with()
    async with companion_node(tmp_path) as node:
        node.agent.assign(accepted)
        await elapse(1)
        await node.kill_agent()
        node.runtime.exit(accepted.task.id, 143)
        if is_rebooted:
            monkeypatch.setattr(record, "machine_identity", lambda: "the next boot")
        await node.start_agent()
        await elapse(1)
        assert (node.status().err, known_reason(node.status().reason).code) == ("task: non-zero exit (143)", code)


@pytest.mark.parametrize("companions", [(), (init("a"),)])
@on_a_virtual_clock
async def test_a_task_that_was_ready_is_prepared_again_after_a_reboot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, companions: tuple
):
    async with companion_node(tmp_path) as node:
        node.runtime.lifetimes = {"a": (1, 0)}
        node.agent.assign(task_with(*companions, desired=TaskState.READY))
        await elapse(1)
        await node.kill_agent()
        node.network.attached.clear()
        node.runtime.kept["t1"].config.hostname = "with the addresses of the last boot"
        monkeypatch.setattr(record, "machine_identity", lambda: "the next boot")
        await node.start_agent()
        node.agent.assign(task_with(*companions))
        await elapse(3)
        assert (node.status().state, set(node.network.attached)) == (TaskState.RUNNING, {"t1"})
        assert node.runtime.starts().total() == 1 + len(companions)


def test_windows_has_no_boot_identity(monkeypatch: pytest.MonkeyPatch):
    assert boot_identity()
    monkeypatch.setattr(sys, "platform", "win32")
    assert boot_identity() == ""
