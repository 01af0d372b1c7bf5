"""Run a real agent on a fake runtime and network, for tests that cover all of a node's tasks together."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from lib.fakes.network import FakeNetwork
from lib.fakes.runtime import FakeRuntime
from lib.specs.builders import FakeClock, a_service, a_task
from lib.util.timeouts import TIMEOUT_SECONDS, eventually
from msgspec.structs import replace

from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.spec import ContainerSpec
from pyswarm.proto.model.states import TaskState
from pyswarm.worker.agent.agent import Agent
from pyswarm.worker.agent.dispatcher.reporter import Reporter
from pyswarm.worker.agent.tasks.journal import AcceptedTask, Journal
from pyswarm.worker.secrets.files import SecretFiles
from pyswarm.worker.volumes.kept import KeptVolumes
from pyswarm.worker.volumes.task_volumes import TaskVolumes

WEB = a_service("web")


class Node:
    """A running agent and its fake dependencies."""

    def __init__(
        self,
        directory: Path,
        runtime: FakeRuntime,
        task_volumes: Any = None,
        network: FakeNetwork | None = None,
        **options: Any,
    ) -> None:
        self.runtime, self.network = runtime, network or FakeNetwork()
        self.secrets = SecretFiles(directory / "secrets")
        self.journal = Journal(directory / "tasks")
        self.reporter = Reporter()
        self.agent = Agent(
            runtime=self.runtime,
            network=self.network,
            secrets=self.secrets,
            volumes=KeptVolumes(directory / "volumes.json"),
            task_volumes=task_volumes or TaskVolumes(directory / "task-volumes"),
            stop_order_file=directory / "stop-order.json",
            journal=self.journal,
            reporter=self.reporter,
            clock=FakeClock(),
            node_id="n1",
            node=NodeDescription(hostname="host1"),
            **options,
        )

    async def until(self, task_id: str, state: TaskState) -> None:
        await eventually(lambda: task_id in (found := self.agent.statuses()) and found[task_id].state >= state)


@asynccontextmanager
async def running_agent(directory: Path, runtime: FakeRuntime | None = None, **options: Any) -> AsyncIterator[Node]:
    """Pass `runtime` to reuse one whose containers have outlived a previous agent."""
    node = Node(directory, runtime or FakeRuntime(), **options)
    running = asyncio.create_task(node.agent.run())
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            await node.agent.resumed()
        yield node
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


def assigned(task_id: str, desired: TaskState = TaskState.RUNNING, **container: Any) -> AcceptedTask:
    task = a_task(task_id, service=WEB, node="n1", state=TaskState.ASSIGNED)
    spec = replace(WEB.spec.task_template, container_spec=ContainerSpec(image="web:1", **container))
    return AcceptedTask(task=replace(task, desired_state=desired), spec=spec, status=task.status)
