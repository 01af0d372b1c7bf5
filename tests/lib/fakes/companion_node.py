"""A real agent on a fake runtime that runs init containers and sidecars, for tests on a virtual clock."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from lib.fakes.agent_on_fakes import Node, assigned
from lib.fakes.runtime import FakeRuntime
from msgspec.structs import replace

from pyswarm.common.values.container_name import CONTAINER_LABEL
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.spec import Companion, ContainerSpec, TaskSpec
from pyswarm.proto.model.states import CompanionKind, TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.steps import is_alive
from pyswarm.worker.runtime.port import ExecResult


def init(name: str, **container: Any) -> Companion:
    return Companion(name, CompanionKind.INIT, ContainerSpec(image=f"{name}:1", **container))


def sidecar(name: str, *, blocks_start: bool = False, **container: Any) -> Companion:
    spec = ContainerSpec(image=f"{name}:1", **container)
    return Companion(name, CompanionKind.SIDECAR, spec, blocks_start=blocks_start)


def task_with(
    *companions: Companion, id: str = "t1", desired: TaskState = TaskState.RUNNING, **main: Any
) -> AcceptedTask:
    task = assigned(id, desired, **main)
    return replace(task, spec=replace(task.spec, companions=companions), service_name="web")


class CompanionRuntime(FakeRuntime):
    """Follows the runtime's lifecycle: only a restartable container runs twice, and each run has its start time.

    Containers are known by their names in their task. One in `lifetimes` exits by itself after so many seconds, with
    that code. A stop takes `stop_seconds`, or else the grace period. `fault` is awaited before and after each call.
    """

    def __init__(self) -> None:
        super().__init__()
        self.lifetimes: dict[str, tuple[float, int]] = {}
        self.stop_seconds: dict[str, float] = {}
        self.failing_checks: set[str] = set()
        self.unstartable: set[str] = set()
        self.trace: list[str] = []
        self.times: dict[str, list[float]] = {}
        self.fault: Callable[[], Any] = lambda: asyncio.sleep(0)

    def name(self, container_id: str) -> str:
        return self.kept[container_id].config.labels.get(CONTAINER_LABEL, container_id)

    def id(self, name: str) -> str:
        (container_id,) = (id for id in self.kept if self.name(id) == name)
        return container_id

    def alive(self) -> set[str]:
        return {self.name(id) for id, container in self.kept.items() if is_alive(container)}

    def starts(self) -> Counter[str]:
        return Counter(entry.removeprefix("start ") for entry in self.trace if entry.startswith("start "))

    def exit(self, container_id: str, exit_code: int, *, run: float | None = None, error: str = "") -> None:
        container = self.kept.get(container_id)
        if container is not None and is_alive(container) and run in (None, container.started_at):
            self._note("exit", container_id)
            self._update(container_id, state=pb.STOPPED, exit_code=exit_code, finished_at=_now(), error=error)

    def end_watches(self) -> None:
        for changes in self._watched_by:
            changes.put_nowait(None)

    async def create(self, container_id: str, config: pb.ContainerConfig) -> pb.Container:
        await self.fault()
        if container_id not in self.kept:
            await super().create(container_id, config)
            self._update(container_id)
        assert self.kept[container_id].config == config
        return await self._respond(container_id)

    async def start(self, container_id: str) -> pb.Container:
        await self.fault()
        container = self._existing(container_id)
        if container.state == pb.STOPPED and not container.config.restartable:
            raise FailedPrecondition(f"container {container_id} has already run")
        if not is_alive(container):
            name = self.name(container_id)
            if container.config.restartable:
                self._update(container_id, state=pb.CREATED)
            if name in self.unstartable:
                state = pb.CREATED if container.config.restartable else pb.STOPPED
                self._update(container_id, state=state, exit_code=127, error="no such program")
                raise FailedPrecondition("no such program")
            self._note("start", container_id)
            run = _now()
            self._update(container_id, state=pb.CONTAINER_RUNNING, started_at=run, exit_code=0, error="")
            if name in self.lifetimes:
                seconds, code = self.lifetimes[name]
                asyncio.get_running_loop().call_later(seconds, lambda: self.exit(container_id, code, run=run))
        return await self._respond(container_id)

    async def stop(self, container_id: str, *, grace_seconds: float) -> pb.Container:
        await self.fault()
        if is_alive(container := self._existing(container_id)):
            self._note("stop", container_id)
            seconds = min(grace_seconds, self.stop_seconds.get(self.name(container_id), 0.1))
            # The stop goes on if its caller dies.
            asyncio.get_running_loop().call_later(
                seconds, lambda: self.exit(container_id, 143, run=container.started_at)
            )
            await asyncio.sleep(seconds + 1e-6)
        return await self._respond(container_id)

    async def remove(self, container_id: str, *, force: bool = False, discard_files: bool = False) -> None:
        await self.fault()
        self._existing(container_id)
        self.exit(container_id, 137)
        del self.kept[container_id]
        for observer in self.observers:
            observer(pb.Container(id=container_id, removed=True))
        await self.fault()

    async def execute(self, container_id: str, args: Sequence[str], *, timeout_seconds: float) -> ExecResult:
        if args[0] == "hook":
            self._note("hook", container_id)
        return ExecResult(1, b"no answer") if args[0] in self.failing_checks else ExecResult(0)

    async def kill(self, container_id: str, signal: str) -> None:
        self._note(signal, container_id)

    def _existing(self, container_id: str) -> pb.Container:
        if container_id not in self.kept:
            raise NotFound(f"no such container: {container_id}")
        return self.kept[container_id]

    async def _respond(self, container_id: str) -> pb.Container:
        response = self._existing(container_id)
        await self.fault()
        return response

    def _note(self, action: str, container_id: str) -> None:
        entry = f"{action} {self.name(container_id)}"
        self.trace.append(entry)
        self.times.setdefault(entry, []).append(asyncio.get_running_loop().time())

    def _update(self, container_id: str, **fields: Any) -> None:
        fresh = pb.Container()
        fresh.CopyFrom(self.kept[container_id])
        for field, value in fields.items():
            setattr(fresh, field, value)
        self.kept[container_id] = fresh
        for observer in self.observers:
            observer(fresh)


def _now() -> float:
    return 1000.0 + asyncio.get_running_loop().time()


class FakeTaskVolumes:
    def __init__(self) -> None:
        self.tasks: set[str] = set()

    async def create(self, task_id: str, task: TaskSpec) -> str:
        self.tasks.add(task_id)
        return f"/tasks/{task_id}"

    def mark_initialized(self, task_id: str, *, boot: str) -> None:
        assert task_id in self.tasks

    def retain(self, task_id: str) -> None:
        """No later task comes for them."""

    def is_retained(self, task_id: str) -> bool:
        return False

    async def remove(self, task_id: str) -> None:
        self.tasks.discard(task_id)

    async def keep_only(self, task_ids: Collection[str]) -> None:
        self.tasks &= set(task_ids)


class CompanionNode:
    """A machine on which the agent can be killed and started again."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.runtime, self.volumes = CompanionRuntime(), FakeTaskVolumes()
        self.node = Node(directory, self.runtime, self.volumes)
        self.network = self.node.network
        self.running: asyncio.Task[None] | None = None

    async def start_agent(self) -> None:
        self.node.journal.close()
        self.node = Node(self._directory, self.runtime, self.volumes, self.network)
        self.agent = self.node.agent
        self.running = asyncio.create_task(self.agent.run())
        await self.agent.resumed()

    async def kill_agent(self) -> None:
        assert self.running is not None
        self.running.cancel()
        await asyncio.wait({self.running})
        if not self.running.cancelled():
            self.running.result()

    def status(self, task_id: str = "t1") -> TaskStatus:
        return self.agent.statuses().get(task_id, TaskStatus())


@asynccontextmanager
async def companion_node(directory: Path) -> AsyncIterator[CompanionNode]:
    node = CompanionNode(directory)
    await node.start_agent()
    try:
        yield node
    finally:
        await node.kill_agent()
        node.node.journal.close()
