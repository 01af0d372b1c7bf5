"""Run one task's controller against fakes and record the statuses it reports, for the agent's tests."""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path

from lib.fakes.network import FakeNetwork
from lib.fakes.runtime import FakeRuntime
from lib.specs.builders import FakeClock, a_service, a_task
from lib.util.timeouts import TIMEOUT_SECONDS
from msgspec.structs import replace

from pyswarm.proto.model.confinement import Allowance
from pyswarm.proto.model.objects import NodeDescription, TaskStatus
from pyswarm.proto.model.resources import Platform
from pyswarm.proto.model.states import TaskState
from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.controller import TaskController
from pyswarm.worker.agent.tasks.images import Images
from pyswarm.worker.agent.tasks.journal import AcceptedTask, Journal
from pyswarm.worker.agent.tasks.resources import TaskResource, resource_kinds
from pyswarm.worker.secrets.files import SecretFiles
from pyswarm.worker.volumes.task_volumes import TaskVolumes

WEB = a_service("web")


class TaskHarness:
    """A running controller, the statuses it reported, and its fake dependencies."""

    def __init__(self, directory: Path) -> None:
        self.runtime, self.network, self.journal = FakeRuntime(), FakeNetwork(), Journal(directory)
        self.secrets = SecretFiles(directory / "secrets")
        self.task_volumes = TaskVolumes(directory / "task-volumes")
        self.reports: list[TaskStatus] = []
        self._reported = asyncio.Condition()
        task = a_task("t1", service=WEB, node="n1", state=TaskState.ASSIGNED)
        self.accepted = AcceptedTask(task=task, spec=WEB.spec.task_template, status=task.status)
        self.controller = self.make()
        self.running: asyncio.Task[None] | None = None

    def make(self, held: Sequence[TaskResource] = ()) -> TaskController:
        """`held` replaces the default task resources."""
        at = TaskContext(
            runtime=self.runtime,
            images=Images(self.runtime),
            network=self.network,
            secrets=self.secrets,
            task_volumes=self.task_volumes,
            journal=self.journal,
            report=self._report,
            clock=FakeClock(),
            node_id="n1",
            node=NodeDescription(hostname="host1", platform=Platform("x86_64", "linux"), allowance=Allowance()),
        )
        controller = TaskController(self.accepted, at, held or resource_kinds(at))
        self.runtime.observers = [controller.observe]
        return controller

    def _report(self, task_id: str, status: TaskStatus) -> None:
        assert task_id == "t1"
        self.reports.append(status)
        asyncio.get_running_loop().create_task(self._notify())

    async def _notify(self) -> None:
        async with self._reported:
            self._reported.notify_all()

    def start(self) -> None:
        self.running = asyncio.create_task(self.controller.run())

    async def until(self, state: TaskState) -> TaskStatus:
        return await self.until_reported(lambda status: status.state >= state)

    async def until_reported(self, holds: Callable[[TaskStatus], object]) -> TaskStatus:
        async with asyncio.timeout(TIMEOUT_SECONDS), self._reported:
            await self._reported.wait_for(lambda: bool(self.reports) and holds(self.reports[-1]))
        return self.reports[-1]

    def desire(self, state: TaskState) -> None:
        self.controller.assign(replace(self.accepted, task=replace(self.accepted.task, desired_state=state)))

    async def stop(self) -> None:
        if self.running is not None:
            self.running.cancel()
            await asyncio.gather(self.running, return_exceptions=True)
