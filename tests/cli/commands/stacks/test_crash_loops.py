"""A deploy that changes nothing gives its verdict on a crash loop without waiting for the restart delay."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node, with_overlay
from msgspec.structs import replace

from pyswarm.cli.api import connect
from pyswarm.manager.store.changes import Update
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Task, TaskStatus
from pyswarm.proto.model.states import TaskState

pytestmark = pytest.mark.long

STACK = f"""\
services:
  web:
    image: localhost/web@sha256:{"0" * 64}
    deploy: {{restart_policy: {{delay: 60s}}, update_config: {{monitor: 0s}}}}
"""
REASON = "task s_web.1 failed 3 times: no database"


@pytest.fixture
def file(pyswarm: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The file of a deployed stack, whose service has crashed three times and waits for a minute."""
    monkeypatch.setenv("PYSWARM_ROOT", str(pyswarm.paths.root))
    path = tmp_path / "stack.yaml"
    path.write_text(STACK)
    with live_manager(pyswarm.paths.manager_socket) as manager:
        manager.add(with_overlay(a_node("n1")))
        pyswarm.ok("stack", "deploy", "-c", str(path), "s")
        for _ in range(3):
            crash(manager)
        yield path


def crash(manager: LiveManager) -> None:
    def live_tasks() -> list[Task]:
        return [task for task in manager.snapshot.tasks() if task.is_live and task.state >= TaskState.READY]

    (task,) = live_tasks()
    status = TaskStatus(state=TaskState.FAILED, timestamp=task.status.timestamp, err="no database")
    manager.write(Update(replace(task, status=status)))
    manager.until(lambda: bool(live_tasks()))


@pytest.mark.timeout(20)
def test_stack_deploy_fails_with_the_reason(pyswarm: Any, file: Path) -> None:
    assert REASON in pyswarm.fails("stack", "deploy", "-c", str(file), "s")


async def test_the_python_client_fails_with_the_reason(file: Path) -> None:
    async with connect("default") as client, asyncio.timeout(10):
        with pytest.raises(FailedPrecondition, match=REASON):
            await client.deploy("s", file)


async def test_a_deploy_that_adds_a_service_waits_because_that_may_be_the_cure(file: Path) -> None:
    file.write_text(STACK + STACK.removeprefix("services:\n").replace("web:", "db:"))
    async with connect("default") as client:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(client.deploy("s", file), 2)
        assert len(await client.services(stack="s")) == 2
