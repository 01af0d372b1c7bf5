"""A fake runtime for the agent's tests, with in-memory containers that the test controls."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence

from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, NotFound, SwarmError, Unavailable
from pyswarm.proto.model.logins import ANONYMOUS, Login
from pyswarm.proto.model.objects import WrittenFiles
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.worker.runtime.port import ExecResult


class FakeRuntime:
    """Implements `worker.runtime.port.RuntimePort`, and passes `lib.runtime.port_suite.LifecycleSuite`.

    `failures` maps a method's name to the error its next call raises. `on_start` runs between a container's start and
    the response to the start call. `observers` are called for each change. `exec_answer` is the result of an exec;
    `reported` holds the container health reports.
    """

    def __init__(self) -> None:
        self.kept: dict[str, pb.Container] = {}
        self.failures: dict[str, SwarmError] = {}
        self.calls: list[str] = []
        self.called = asyncio.Event()
        """Set by each call; the waiter clears it."""
        self.observers: list[Callable[[pb.Container], None]] = []
        self._watched_by: list[asyncio.Queue[pb.Container | None]] = []
        self.on_start: Callable[[str], None] | None = None
        self.image_health = types_pb2.HealthConfig()
        self.image_volumes: list[str] = []
        self.adopted: list[pb.AdoptVolumeRequest] = []
        self.exec_answer = ExecResult(0)
        self.executed: list[tuple[str, ...]] = []
        self.are_files_discarded: dict[str, bool] = {}
        self.written: dict[str, WrittenFiles] = {}
        self.reported: list[pb.ContainerHealth] = []

    def _called(self, method: str) -> None:
        self.calls.append(method)
        self.called.set()
        if (failure := self.failures.pop(method, None)) is not None:
            raise failure

    def _existing(self, container_id: str) -> pb.Container:
        if container_id not in self.kept:
            raise NotFound(f"no such container: {container_id}")
        return self.kept[container_id]

    def _is_alive(self, container_id: str) -> bool:
        return self._existing(container_id).state in (pb.CONTAINER_RUNNING, pb.CONTAINER_PAUSED)

    def _require_alive(self, container_id: str) -> None:
        if not self._is_alive(container_id):
            raise FailedPrecondition(f"container {container_id} is not running")

    def change(
        self, container_id: str, state: "pb.ContainerState", *, exit_code: int = 0, paused_by_user: bool = False
    ) -> pb.Container:
        """Move a container to another state and notify the observers."""
        fresh = pb.Container()
        fresh.CopyFrom(self.kept[container_id])
        fresh.state, fresh.exit_code, fresh.paused_by_user = state, exit_code, paused_by_user
        self.kept[container_id] = fresh
        for observer in self.observers:
            observer(fresh)
        return fresh

    def restart(self, *, without: str) -> None:
        """End all watches; when it answers again, a container is gone."""
        del self.kept[without]
        for changes in self._watched_by:
            changes.put_nowait(None)

    async def version(self) -> pb.RuntimeVersion:
        return pb.RuntimeVersion()

    async def pull(self, reference: str, login: Login = ANONYMOUS) -> AsyncIterator[pb.PullProgress]:
        self._called("pull")
        yield pb.PullProgress(image=pb.Image(id=reference, healthcheck=self.image_health, volumes=self.image_volumes))

    async def images(self) -> list[pb.Image]:
        return [pb.Image(volumes=self.image_volumes)] if self.image_volumes else []

    async def create(self, container_id: str, config: pb.ContainerConfig) -> pb.Container:
        self._called("create")
        container = self.kept.setdefault(container_id, pb.Container(id=container_id, config=config, state=pb.CREATED))
        if container.config != config:
            raise AlreadyExists(f"container {container_id} already exists with a different configuration")
        return container

    async def start(self, container_id: str) -> pb.Container:
        self._called("start")
        if (container := self._existing(container_id)).state == pb.STOPPED and not container.config.restartable:
            raise FailedPrecondition(f"container {container_id} has already run")
        started = self.change(container_id, pb.CONTAINER_RUNNING)
        if self.on_start is not None:
            self.on_start(container_id)
        await asyncio.sleep(0)
        return started

    async def stop(self, container_id: str, *, grace_seconds: float) -> pb.Container:
        self._called("stop")
        if not self._is_alive(container_id):
            return self.kept[container_id]
        return self.change(container_id, pb.STOPPED, exit_code=143)

    async def kill(self, container_id: str, signal: str) -> None:
        self._called(f"kill {signal}")
        self._require_alive(container_id)

    async def remove(self, container_id: str, *, force: bool = False, discard_files: bool = False) -> None:
        self._called("remove")
        if self._is_alive(container_id) and not force:
            raise FailedPrecondition(f"container {container_id} is running")
        del self.kept[container_id]
        self.are_files_discarded.setdefault(container_id, discard_files)
        for changes in self._watched_by:
            changes.put_nowait(pb.Container(id=container_id, removed=True))

    async def execute(
        self, container_id: str, args: Sequence[str], *, timeout_seconds: float, options: pb.ExecConfig | None = None
    ) -> ExecResult:
        self._called("execute")
        self._require_alive(container_id)
        self.executed.append(tuple(args))
        return self.exec_answer

    async def merge_folders(self, container_id: str, *, since: float) -> None:
        self._called("merge_folders")

    async def take_files(self, container_id: str) -> bool:
        self._called("take_files")
        source_id = self._existing(container_id).config.files_from
        return source_id not in self.kept or not self._is_alive(source_id)

    async def settle_files(self, container_id: str, *, discard: bool) -> None:
        self._called("settle_files")
        self._existing(container_id)
        self.are_files_discarded.setdefault(container_id, discard)

    async def adopt_volume(self, request: pb.AdoptVolumeRequest) -> bool:
        self._called("adopt_volume")
        self.adopted.append(request)
        return True

    async def written_files(self, task_id: str) -> WrittenFiles:
        self._called("written_files")
        return self.written.get(task_id, WrittenFiles())

    async def report_health(self, container_id: str, health: pb.ContainerHealth) -> pb.Container:
        self._called("report_health")
        self._require_alive(container_id)
        self.reported.append(health)
        fresh = pb.Container()
        fresh.CopyFrom(self.kept[container_id])
        fresh.health.CopyFrom(health)
        self.kept[container_id] = fresh
        return fresh

    async def containers(self) -> list[pb.Container]:
        return list(self.kept.values())

    async def watch(self) -> AsyncIterator[pb.Container]:
        changes: asyncio.Queue[pb.Container | None] = asyncio.Queue()
        self._watched_by.append(changes)
        self.observers.append(changes.put_nowait)
        for container in list(self.kept.values()):
            yield container
        while (change := await changes.get()) is not None:
            yield change
        raise Unavailable("the runtime was restarted")

    async def logs(
        self, container_id: str, *, follow: bool, tail: int, since: float, until: float = 0.0
    ) -> AsyncIterator[pb.LogRecord]:
        self._called("logs")
        self._existing(container_id)
        yield pb.LogRecord(pieces=[types_pb2.LogLines(timestamp=1.0, stream="stdout", data=b"a line")])
