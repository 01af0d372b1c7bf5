"""`RuntimePort` over the Engine API: the lifecycle of this node's containers.

A container's id is its name on the Engine. Every operation first inspects the container, which establishes that it is
this node's, and then addresses it by the Engine's id.
"""

import math
import time
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final, Protocol

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, Unavailable
from pyswarm.proto.model.logins import ANONYMOUS, Login
from pyswarm.proto.model.objects import WrittenFiles
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.worker.docker.engine.client import EngineClient
from pyswarm.worker.docker.engine.containers import InspectedContainer, OwnContainers, inspect_by_name
from pyswarm.worker.docker.engine.create_request import (
    Json,
    PortBinding,
    config_digest,
    create_request,
    discarded_settings,
)
from pyswarm.worker.docker.engine.errors import ENGINE_LOG_REMEDY, EngineConflict, EngineFailure
from pyswarm.worker.docker.engine.execs import EngineExecs
from pyswarm.worker.docker.engine.images import EngineImages, NodeLogin, docker_client_login
from pyswarm.worker.docker.engine.info import EngineInfo
from pyswarm.worker.docker.engine.inspection import DIGEST_LABEL, Signal, address_of
from pyswarm.worker.docker.engine.logs import read_logs
from pyswarm.worker.docker.engine.volume_adoption import adopt_volume
from pyswarm.worker.runtime.port import ExecResult

log = get_logger(__name__)

SLOW_CALL_SECONDS: Final = 150.0
"""Added to the deadline of a create, start or removal: volumes are populated, and Hyper-V boots a virtual machine."""

_ALIVE: Final = (pb.CONTAINER_RUNNING, pb.CONTAINER_PAUSED)


class StagedFiles(Protocol):
    def archive(self, container_id: str) -> bytes:
        """Return a tar archive to unpack at the root of a container before it starts; empty if there is none."""


async def container_address(client: EngineClient, container_id: str) -> str:
    """Return a container's IPv4 address; "" if it has none, is not running or does not exist."""
    try:
        return address_of(await inspect_by_name(client, container_id))
    except NotFound:
        return ""
    except FailedPrecondition as error:
        raise Unavailable(error.message, remedy=error.remedy) from error


class EngineRuntime:
    """Implements `RuntimePort`, except that an exec which times out is not killed (`execs.py`).

    `port_bindings` returns the host-mode ports of a container that is being created.
    """

    def __init__(
        self,
        client: EngineClient,
        info: EngineInfo,
        *,
        node_id: str,
        port_bindings: Callable[[str], Sequence[PortBinding]] = lambda _container_id: (),
        staged_files: StagedFiles | None = None,
        node_login: NodeLogin | None = None,
        foreign_signals: dict[str, Signal] | None = None,
    ) -> None:
        """`foreign_signals` records the signals that the agent did not request, by container id.

        Pass it on to any runtime that replaces this one. Otherwise a job that was stopped by the Engine's shutdown
        would count as complete.
        """
        self._client = client
        self._info = info
        self._node_id = node_id
        self._port_bindings = port_bindings
        self._staged_files = staged_files
        self._own = OwnContainers(client, node_id, {} if foreign_signals is None else foreign_signals)
        self._images = EngineImages(client, node_login or docker_client_login)
        self._execs = EngineExecs(client)

    async def version(self) -> pb.RuntimeVersion:
        info = await self._client.info()
        return pb.RuntimeVersion(
            version=info.version,
            cgroup_version=info.cgroup_version,
            kernel=info.kernel_version,
            capacity=types_pb2.Resources(nano_cpus=info.cpus * 10**9, memory_bytes=info.memory_bytes),
        )

    def pull(self, reference: str, login: Login = ANONYMOUS) -> AsyncIterator[pb.PullProgress]:
        return self._images.pull(reference, login)

    async def images(self) -> list[pb.Image]:
        return await self._images.images()

    async def create(self, container_id: str, config: pb.ContainerConfig) -> pb.Container:
        """Idempotent: a repeated call, even after a crash, finishes creating the same container and returns it."""
        ports = self._port_bindings(container_id)
        request = create_request(container_id, config, engine=self._info, node_id=self._node_id, ports=ports)
        target = await self._own.find(container_id) or await self._create(container_id, request)
        if target.json.inner("Config").text_map("Labels").get(DIGEST_LABEL) != config_digest(config):
            raise AlreadyExists(
                f"container {container_id} already exists with a different configuration", remedy="Remove it first."
            )
        if target.container.state != pb.CREATED:
            return target.container
        if discarded := discarded_settings(config, request, target.json):
            await self.remove(container_id)
            raise FailedPrecondition(
                f"Docker Engine cannot apply {', '.join(discarded)} with this node's kernel",
                remedy="Remove these settings from the service, or constrain it to other nodes.",
            )
        if self._staged_files is not None and (archive := self._staged_files.archive(container_id)):
            await self._client.call(
                "PUT",
                f"{target.path}/archive",
                action=f"copy the configs into container {container_id}",
                query={"path": "/", "noOverwriteDirNonDir": "1"},
                body=archive,
                extra_seconds=SLOW_CALL_SECONDS,
            )
        return target.container

    async def _create(self, container_id: str, request: Json) -> InspectedContainer:
        try:
            response = await self._client.call(
                "POST",
                "/containers/create",
                action=f"create container {container_id}",
                query={"name": container_id},
                body=request,
                extra_seconds=SLOW_CALL_SECONDS,
            )
        except EngineConflict as error:
            return await self._after_name_conflict(container_id, error)
        for warning in JsonObject(response).texts("Warnings"):
            log.warning("Docker Engine warns about a container", container=container_id, warning=warning)
        return await self._own.get(container_id)

    async def _after_name_conflict(self, container_id: str, conflict: EngineConflict) -> InspectedContainer:
        """The name may be held by an earlier request of this node, which the Engine is still working on."""
        try:
            await inspect_by_name(self._client, container_id)
        except NotFound:
            raise Unavailable(conflict.message, remedy=ENGINE_LOG_REMEDY) from conflict
        if (target := await self._own.find(container_id)) is None:
            raise AlreadyExists(
                f"cannot create container {container_id}: the name is in use by a container that this node does not "
                "manage",
                remedy=f"Rename or remove it on the node: `docker inspect {container_id}` shows it.",
            ) from conflict
        return target

    async def start(self, container_id: str) -> pb.Container:
        """A container that has already ended is not started, since the Engine would run it again.

        That happens when the response to an earlier start was lost.
        """
        target = await self._own.get(container_id)
        if target.container.state != pb.CREATED:
            return self._own.without_unconfirmed_exit(target.container)
        action = f"start container {container_id}"
        try:
            await self._client.call("POST", f"{target.path}/start", action=action, extra_seconds=SLOW_CALL_SECONDS)
        except (InvalidArgument, NotFound, EngineFailure) as error:
            raise FailedPrecondition(error.message, remedy="Correct the service or its image.") from error
        started = await self._own.get(container_id)
        return self._own.without_unconfirmed_exit(started.container)

    async def stop(self, container_id: str, *, grace_seconds: float) -> pb.Container:
        """The Engine counts the grace period in whole seconds, so it is rounded up."""
        target = await self._own.get(container_id)
        if target.container.state not in _ALIVE:
            return target.container
        seconds = max(0, math.ceil(grace_seconds))
        self._own.signalled_at[container_id] = time.time()
        action = f"stop container {container_id}"
        try:
            await self._client.call(
                "POST", f"{target.path}/stop", action=action, query={"t": str(seconds)}, extra_seconds=seconds
            )
        except EngineFailure as error:
            # The task must not be recorded as ended while its container may still run.
            raise Unavailable(error.message, remedy=error.remedy) from error
        container = (await self._own.get(container_id)).container
        if container.state in _ALIVE:
            raise Unavailable(f"Docker Engine failed to {action}: it is still running", remedy=ENGINE_LOG_REMEDY)
        return container

    async def kill(self, container_id: str, signal: str) -> None:
        target = await self._own.get(container_id)
        self._own.signalled_at[container_id] = time.time()
        action = f"send {signal} to container {container_id}"
        await self._client.call("POST", f"{target.path}/kill", action=action, query={"signal": signal})

    async def remove(self, container_id: str, *, force: bool = False, discard_files: bool = False) -> None:  # noqa: ARG002
        """Remove a container and its anonymous volumes."""
        self._execs.forget(container_id)
        target = await self._own.get(container_id)
        if target.container.state in _ALIVE and not force:
            raise FailedPrecondition(
                f"container {container_id} is running", remedy="Stop it first, or remove it with force."
            )
        try:
            await self._client.call(
                "DELETE",
                target.path,
                action=f"remove container {container_id}",
                query={"v": "1", "force": str(int(force))},
                extra_seconds=SLOW_CALL_SECONDS,
            )
        except EngineConflict as error:  # another removal is in progress
            raise Unavailable(error.message, remedy=ENGINE_LOG_REMEDY) from error
        self._own.forget(container_id)

    async def execute(
        self, container_id: str, args: Sequence[str], *, timeout_seconds: float, options: pb.ExecConfig | None = None
    ) -> ExecResult:
        assert options is None, "an Engine node gets no task with post-start hooks"
        return await self._execs.execute(await self._own.get(container_id), args, timeout_seconds=timeout_seconds)

    async def report_health(self, container_id: str, health: pb.ContainerHealth) -> pb.Container:
        container = (await self._own.get(container_id)).container
        if container.state not in _ALIVE:
            raise FailedPrecondition(f"container {container_id} is not running", remedy="Start it first.")
        container.health.CopyFrom(health)
        self._own.health[container_id] = container.health
        return container

    async def take_files(self, container_id: str) -> bool:
        raise AssertionError(f"container {container_id} is on Docker Engine, and so has no files_from")

    async def settle_files(self, container_id: str, *, discard: bool) -> None:
        """The Engine's writable layers cannot be reached. They go with their containers."""

    async def adopt_volume(self, request: pb.AdoptVolumeRequest) -> bool:
        return await adopt_volume(self._client, await self._own.get(request.task_id), request)

    async def merge_folders(self, container_id: str, *, since: float) -> None:
        """An Engine node gets no task with a `merge_image`, so it has nothing to merge or undo."""

    async def written_files(self, task_id: str) -> WrittenFiles:  # noqa: ARG002
        return WrittenFiles()  # an Engine node gets no task with an image mount

    async def containers(self) -> list[pb.Container]:
        return await self._own.all()

    def watch(self) -> AsyncIterator[pb.Container]:
        return self._own.watch()

    def logs(
        self, container_id: str, *, follow: bool, tail: int, since: float, until: float = 0.0
    ) -> AsyncIterator[pb.LogRecord]:
        return read_logs(self._client, self._own, container_id, follow=follow, tail=tail, since=since, until=until)
