"""Client for this node's containers, over the runtime's unix socket."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import IO, TYPE_CHECKING, Any

from pyswarm.cli.client.local.local_socket import is_served
from pyswarm.cli.client.local.runtime import CALL_TIMEOUT_SECONDS, CHUNK_BYTES, RuntimeClient, runtime_channel
from pyswarm.cli.client.local.standalone import StandaloneClient, connect_standalone
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.channel import open_local_channel
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.cli.view.containers.container_rows import StoredContainer, published_ports
from pyswarm.common.clients.container_lookup import lookup_container, resolve_before_and_since
from pyswarm.common.docker_api import container_list
from pyswarm.common.docker_api.container_state import ContainerView, join_records
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.values.container_name import is_standalone_config
from pyswarm.proto.errors import NotFound, Unavailable
from pyswarm.proto.v1 import local_pb2, types_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.common.clients.task_lookup import TaskMatch
    from pyswarm.proto.v1 import runtime_pb2_grpc

_STOP_TIMEOUT_SECONDS = 90.0
"""How long stopping may take beyond the grace period."""


class ContainersClient:
    """Calls the runtime. Changes to a standalone container go through the worker instead, which manages it."""

    def __init__(self, channel: Any, settings: Settings) -> None:
        self._settings = settings
        self._runtime = RuntimeClient(channel)
        self._stub: runtime_pb2_grpc.RuntimeAsyncStub = service_stub(channel, pb, "Runtime")

    async def containers(self) -> list[StoredContainer]:
        response = await self._stub.ListContainers(pb.ListContainersRequest(), timeout=CALL_TIMEOUT_SECONDS)
        return [_container(message) for message in response.containers]

    async def listed(self, filters: Filters | None = None, *, with_stopped: bool = True) -> list[StoredContainer]:
        """List the matching containers, including the ports and pending restarts that only the worker knows."""
        filters = await resolve_before_and_since(filters or Filters(), self.find)
        containers, images = await self.snapshot(filters)
        matching = container_list.filter_containers(containers, images, filters, include_all=with_stopped)
        return [_container(view.container, view.standalone if view.is_standalone else None) for view in matching]

    async def snapshot(self, filters: Filters) -> tuple[list[ContainerView], container_list.Images]:
        """Return the containers as Docker's API lists them, and the images if the filters need them."""
        response = await self._stub.ListContainers(pb.ListContainersRequest(), timeout=CALL_TIMEOUT_SECONDS)
        records = local_pb2.ListOwnContainersResponse()
        has_standalone = any(is_standalone_config(message.config) for message in response.containers)
        if has_standalone or any(key in filters for key in container_list.NEED_WORKER):
            async with connect_standalone(self._settings) as standalone:
                records = await standalone.records()
        needs_images = any(key in filters for key in container_list.NEED_IMAGES)
        images = await self._runtime.image_details() if needs_images else []
        return join_records(response.containers, records), {image.id: image for image in images}

    async def get(self, name: str) -> pb.Container:
        """Return the container with this name, slot, id or id prefix. Raises NotFound, InvalidArgument."""
        response = await self._stub.ListContainers(pb.ListContainersRequest(), timeout=CALL_TIMEOUT_SECONDS)
        container = await lookup_container(name, response.containers, self._find_task)
        if container is None:
            raise NoSuchContainer(name)
        return container

    async def _find_task(self, reference: str) -> "TaskMatch | None":
        # Imported here because the managers' client is slow to load, and rarely needed.
        from pyswarm.cli.client.tasks.task_lookup import find_task_from_any_node

        return await find_task_from_any_node(self._settings, reference)

    async def written_bytes(self) -> Mapping[str, int]:
        """Return each container's disk usage by id: its writable layer and its log."""
        return (await self._stub.GetDiskUsage(pb.GetDiskUsageRequest(containers_only=True))).containers

    async def used_images(self) -> set[str]:
        """Return the ids of the images that containers use, running or not."""
        response = await self._stub.ListContainers(pb.ListContainersRequest(), timeout=CALL_TIMEOUT_SECONDS)
        return {message.image_id for message in response.containers}

    async def find(self, name: str) -> str:
        return (await self.get(name)).id

    async def inspect(self, name: str) -> dict[str, Any]:
        """Return the runtime's data about a container, with Docker's field names."""
        from pyswarm.cli.view.containers.container_json import container_json, standalone_json

        message = await self.get(name)
        stored = _container(message)
        image: Mapping[str, Any] = {}
        volumes = await self._runtime.volumes()
        with suppress(NotFound):  # it may have been removed since
            image = (await self._runtime.image_config(message.image_id)).get("config") or {}
        if stored.is_standalone:
            async with connect_standalone(self._settings) as standalone:
                return standalone_json(message, await standalone.get(message.id), image)
        return container_json(message, name=stored.name, state=stored.state, volumes=volumes, image=image)

    async def stop(self, name: str, grace_seconds: int | None, signal: str) -> None:
        """Send the stop signal, and kill the container after the grace period.

        An empty `signal` and a `grace_seconds` of None select the container's defaults; -1 waits forever.
        """
        container = await self.get(name)
        if is_standalone_config(container.config):
            async with connect_standalone(self._settings) as standalone:
                await standalone.stop(container.id, grace_seconds, signal)
            return
        grace = _FOREVER_SECONDS if grace_seconds == -1 else grace_seconds or 0
        request = pb.StopContainerRequest(
            id=container.id, grace_seconds=grace, use_default_grace=grace_seconds is None, signal=signal
        )
        await self._stub.StopContainer(request, timeout=_STOP_TIMEOUT_SECONDS + grace)

    async def kill(self, name: str, signal: str) -> None:
        container = await self.get(name)
        if is_standalone_config(container.config):
            async with connect_standalone(self._settings) as standalone:
                await standalone.kill(container.id, signal)
            return
        await self._stub.KillContainer(
            pb.KillContainerRequest(id=container.id, signal=signal), timeout=CALL_TIMEOUT_SECONDS
        )

    async def remove(self, name: str, *, force: bool, with_volumes: bool = False) -> None:
        container = await self.get(name)
        if is_standalone_config(container.config):
            async with connect_standalone(self._settings) as standalone:
                await standalone.remove(container.id, force=force, with_volumes=with_volumes)
            return
        request = pb.RemoveContainerRequest(id=container.id, force=force)
        await self._stub.RemoveContainer(request, timeout=_STOP_TIMEOUT_SECONDS)

    async def wait(self, name: str) -> int:
        """Wait for the container to stop and return its exit code. Has no deadline and survives daemon restarts."""
        from pyswarm.common.concurrency.retry import retry_while_unavailable

        container = await self.get(name)
        if is_standalone_config(container.config):
            async with connect_standalone(self._settings) as standalone:
                return await retry_while_unavailable(lambda: standalone.wait(container.id))
        request = pb.ContainerId(id=container.id)
        return (
            await retry_while_unavailable(lambda: self._stub.WaitContainer(request, timeout=_FOREVER_SECONDS))
        ).exit_code

    async def pause(self, name: str) -> None:
        await self._stub.PauseContainer(pb.ContainerId(id=await self.find(name)), timeout=CALL_TIMEOUT_SECONDS)

    async def unpause(self, name: str) -> None:
        await self._stub.UnpauseContainer(pb.ContainerId(id=await self.find(name)), timeout=CALL_TIMEOUT_SECONDS)

    async def update(self, name: str, *, nano_cpus: int | None, memory_bytes: int | None, pids: int | None) -> None:
        """Change the limits that are not None; 0 removes a limit."""
        request = pb.UpdateContainerRequest(
            id=await self.find(name), nano_cpus=nano_cpus, memory_bytes=memory_bytes, pids=pids
        )
        await self._stub.UpdateContainer(request, timeout=CALL_TIMEOUT_SECONDS)

    async def stats(self, ids: Sequence[str], *, pressure: bool) -> list[pb.ContainerStats]:
        """Return resource usage for `ids`, or for all running containers. `pressure` adds stall times (PSI)."""
        request = pb.GetStatsRequest(ids=ids, pressure=pressure)
        response = await self._stub.GetStats(request, timeout=CALL_TIMEOUT_SECONDS)
        return list(response.stats)

    async def top(self, name: str) -> list[pb.ProcessRow]:
        request = pb.ContainerId(id=await self.find(name))
        return list((await self._stub.TopContainer(request, timeout=CALL_TIMEOUT_SECONDS)).processes)

    async def logs(
        self, name: str, *, follow: bool, tail: int, since: float, until: float
    ) -> AsyncIterator[pb.LogRecord]:
        request = pb.ReadLogsRequest(
            id=await self.find(name), follow=follow, tail=tail, since=since, until=until, in_pieces=True
        )
        if follow:
            from pyswarm.cli.client.tasks.container_logs import follow_container_log

            records = follow_container_log(self._stub, request)
        else:
            records = aiter(self._stub.ReadLogs(request))
        async for record in records:
            yield record

    async def events(self, *, since: float, until: float) -> AsyncIterator[pb.ContainerEvent]:
        """Yield the runtime's buffered events from `since` on, then live events (0: no bound)."""
        async for event in self._stub.WatchEvents(pb.WatchEventsRequest(since=since, until=until)):
            yield event

    def attach(self, inputs: AsyncIterator[pb.ExecInput]) -> AsyncIterator[pb.ExecOutput]:
        """Attach to a running container; the first input names it."""
        return aiter(self._stub.AttachContainer(inputs))

    async def has_started(self, container_id: str) -> bool:
        """Whether the container exists and is running or has exited."""
        try:
            message = await self._stub.GetContainer(pb.ContainerId(id=container_id), timeout=CALL_TIMEOUT_SECONDS)
        except NotFound:
            return False
        return message.state not in (pb.CREATING, pb.CREATED)

    async def has_terminal(self, container_id: str) -> bool:
        message = await self._stub.GetContainer(pb.ContainerId(id=container_id), timeout=CALL_TIMEOUT_SECONDS)
        return message.config.tty

    async def stat_file(self, container_id: str, path: str, *, follow: bool) -> pb.FileStat | None:
        """Stat a path in a container; None if it does not exist. With `follow`, symbolic links are followed."""
        request = pb.FileRequest(id=container_id, path=path, follow=follow)
        try:
            return await self._stub.StatFile(request, timeout=CALL_TIMEOUT_SECONDS)
        except NotFound:
            return None

    async def read_files(self, container_id: str, path: str, *, follow: bool) -> AsyncIterator[bytes]:
        """Yield the tar of a file or directory of a container."""
        async for chunk in self._stub.ReadFiles(pb.FileRequest(id=container_id, path=path, follow=follow)):
            yield chunk.data

    async def write_files(self, container_id: str, directory: str, archive: IO[bytes]) -> None:
        """Unpack a tar in a directory of a container."""

        async def requests() -> AsyncIterator[pb.WriteFilesRequest]:
            yield pb.WriteFilesRequest(id=container_id, path=directory)
            while data := archive.read(CHUNK_BYTES):
                yield pb.WriteFilesRequest(data=data)

        await self._stub.WriteFiles(requests())

    def execute(self, inputs: AsyncIterator[pb.ExecInput]) -> AsyncIterator[pb.ExecOutput]:
        return aiter(self._stub.ExecContainer(inputs))


_FOREVER_SECONDS = 10.0 * 365 * 86400


async def is_standalone(settings: Settings, name: str) -> bool:
    """Whether this node has a standalone container with that name or id. Asks no manager, and starts no daemon."""
    if not is_served(settings.paths.worker_socket):
        return False
    try:
        async with open_local_channel(settings.paths.worker_socket) as channel:
            await StandaloneClient(channel).get(name)
    except (NotFound, Unavailable):
        return False
    return True


@asynccontextmanager
async def connect_containers(settings: Settings) -> AsyncIterator[ContainersClient]:
    """Yield a client of this node's containers. Raises Unavailable when its runtime is not up."""
    async with runtime_channel(settings) as channel:
        yield ContainersClient(channel, settings)


class NoSuchContainer(NotFound):
    def __init__(self, name: str) -> None:
        super().__init__(f"no such container: {name}", remedy="`pyswarm container ls -a` lists those on this node.")


def _container(message: pb.Container, standalone: local_pb2.StandaloneContainer | None = None) -> StoredContainer:
    config, view = message.config, ContainerView(message) if standalone is None else ContainerView(message, standalone)
    return StoredContainer(
        message.id,
        view.name,
        config.image,
        tuple(message.command),
        dict(config.labels),
        view.state,
        message.created_at,
        message.started_at,
        message.finished_at,
        message.exit_code,
        message.health.status,
        message.image_id,
        tuple((mount.source, mount.target) for mount in config.mounts if mount.type != types_pb2.TMPFS),
        is_standalone=is_standalone_config(config),
        ports=tuple(published_ports(view.standalone)),
    )
