"""The `Local` gRPC servicer on the worker's socket. A call runs to completion even if its caller disconnects."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from msgspec.structs import replace

from pyswarm.proto.codec.messages import check_understood, from_message, to_message
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.confinement import Tuning
from pyswarm.proto.model.resources import Resources
from pyswarm.proto.model.standalone import StandaloneContainer, StandaloneRestartPolicy, StandaloneSpec
from pyswarm.proto.v1 import local_pb2 as pb
from pyswarm.proto.v1 import local_pb2_grpc
from pyswarm.worker.standalone.containers import Containers
from pyswarm.worker.standalone.lifecycle import Phase, restarts_after
from pyswarm.worker.standalone.networks.endpoints import StandaloneNetworks
from pyswarm.worker.standalone.table import Entry, Table, wait_for_changes

T = TypeVar("T")


class LocalServicer(local_pb2_grpc.LocalServicer):
    """Calls run in the task group `tasks`, so that they outlive a caller that disconnects."""

    def __init__(
        self, table: Table, containers: Containers, networks: StandaloneNetworks, tasks: asyncio.TaskGroup
    ) -> None:
        self._table, self._containers, self._networks, self._tasks = table, containers, networks, tasks
        self._list_cache: dict[bool, dict[str, tuple[object, bytes]]] = {False: {}, True: {}}
        """Cache of the last list, with and without `as_sent`: each encoded record with the inputs it was built from."""

    async def CreateOwnContainer(
        self, request: pb.CreateOwnContainerRequest, context: Any
    ) -> pb.CreateOwnContainerResponse:
        check_understood(request)
        entry = await self._run_to_completion(self._containers.create(from_message(request.spec, StandaloneSpec)))
        container = to_message(self._describe(entry), pb.StandaloneContainer)
        return pb.CreateOwnContainerResponse(container=container, warnings=self._containers.warnings(entry))

    async def StartOwnContainer(self, request: pb.ContainerSelector, context: Any) -> pb.ChangeResult:
        entry = await self._table.find_settled(request.container)
        return pb.ChangeResult(
            id=entry.id, nothing_to_do=not await self._run_to_completion(self._containers.start(entry))
        )

    async def StopOwnContainer(self, request: pb.StopOwnContainerRequest, context: Any) -> pb.ChangeResult:
        entry = await self._table.find_settled(request.container)
        was_running = await self._run_to_completion(self._containers.stop(entry, _grace_of(request), request.signal))
        return pb.ChangeResult(id=entry.id, nothing_to_do=not was_running)

    async def RestartOwnContainer(self, request: pb.StopOwnContainerRequest, context: Any) -> pb.ChangeResult:
        entry = await self._table.find_settled(request.container)
        await self._run_to_completion(self._containers.restart(entry, _grace_of(request), request.signal))
        return pb.ChangeResult(id=entry.id)

    async def KillOwnContainer(self, request: pb.KillOwnContainerRequest, context: Any) -> pb.ChangeResult:
        entry = await self._table.find_settled(request.container)
        await self._run_to_completion(self._containers.kill(entry, request.signal))
        return pb.ChangeResult(id=entry.id)

    async def RenameOwnContainer(self, request: pb.RenameOwnContainerRequest, context: Any) -> pb.ChangeResult:
        entry = await self._table.find_settled(request.container)
        await self._run_to_completion(self._containers.rename(entry, request.name))
        return pb.ChangeResult(id=entry.id)

    async def UpdateOwnContainer(self, request: pb.UpdateOwnContainerRequest, context: Any) -> pb.ChangeResult:
        check_understood(request)
        entry = await self._table.find_settled(request.container)
        limits, tuning = from_message(request.limits, Resources), from_message(request.tuning, Tuning)
        restart = from_message(request.restart, StandaloneRestartPolicy)
        await self._run_to_completion(
            self._containers.update(entry, limits, tuning, restart, without_swap=request.without_swap)
        )
        return pb.ChangeResult(id=entry.id)

    async def RemoveOwnContainer(self, request: pb.RemoveOwnContainerRequest, context: Any) -> pb.ChangeResult:
        entry = await self._table.find_settled(request.container)
        await self._run_to_completion(
            self._containers.remove(entry, force=request.force, with_volumes=request.with_volumes)
        )
        return pb.ChangeResult(id=entry.id)

    async def GetOwnContainer(self, request: pb.ContainerSelector, context: Any) -> pb.StandaloneContainer:
        return to_message(self._describe(await self._table.find_settled(request.container)), pb.StandaloneContainer)

    async def ListOwnContainers(
        self, request: pb.ListOwnContainersRequest, context: Any
    ) -> pb.ListOwnContainersResponse:
        await wait_for_changes(self._table)
        response = pb.ListOwnContainersResponse(
            tasks=[to_message(t, pb.StandaloneContainer) for t in self._networks.tasks()]
        )
        old_cache = self._list_cache[request.without_as_sent]
        new_cache: dict[str, tuple[object, bytes]] = {}
        # Creation can be slow, so do not wait for it. Clients show a container only once the runtime lists it too.
        for entry in (item for item in self._table.by_id.values() if item.is_created or item.change_done):
            sources = entry.record, entry.is_restarting, self._networks.sources_of(entry.id, entry.spec)
            cached_sources, encoded = old_cache.get(entry.id, (None, b""))
            if cached_sources != sources:
                container = self._describe(entry)
                if request.without_as_sent:
                    container = replace(container, spec=replace(container.spec, as_sent=""))
                encoded = to_message(container, pb.StandaloneContainer).SerializeToString()
            new_cache[entry.id] = (sources, encoded)
            response.containers.add().MergeFromString(encoded)
        self._list_cache[request.without_as_sent] = new_cache
        return response

    async def WaitOwnContainer(self, request: pb.WaitOwnContainerRequest, context: Any) -> AsyncIterator[pb.WaitResult]:
        if (exit_code := self._table.exit_code_of_removed(request.container)) is not None:
            yield pb.WaitResult()
            yield pb.WaitResult(has_ended=True, exit_code=exit_code)
            return
        entry = await self._table.find_settled(request.container)
        async with self._containers.waiting(entry, request.condition or "not-running") as ended:
            yield pb.WaitResult()
            exit_code = await ended
        yield pb.WaitResult(has_ended=True, exit_code=exit_code)

    async def change(self, container: str, edit: Callable[[str, StandaloneSpec], Awaitable[StandaloneSpec]]) -> str:
        """For `LocalNetworks`: see `Containers.change`."""
        return await self._run_to_completion(self._containers.change(container, edit))

    def _describe(self, entry: Entry) -> StandaloneContainer:
        state = entry.state
        return StandaloneContainer(
            id=entry.id,
            spec=entry.spec,
            links=self._networks.links_of(entry.id, entry.spec),
            ports=self._networks.ports_of(entry.id),
            restart_count=state.restart_count,
            is_restarting=entry.is_restarting,
            is_removing=state.phase is Phase.REMOVING,
            restarts_on_success=restarts_after(state, entry.spec, has_failed=False),
            restarts_on_failure=restarts_after(state, entry.spec, has_failed=True),
        )

    async def _run_to_completion(self, work: Coroutine[Any, Any, T]) -> T:
        outcome: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        async def run_detached() -> None:
            try:
                result = await work
                if not outcome.done():
                    outcome.set_result(result)
            except Exception as error:  # noqa: BLE001 - raised again to the caller, if it is still there
                if not outcome.done():
                    outcome.set_exception(error)
            finally:
                if not outcome.done():
                    outcome.set_exception(
                        Unavailable("the worker is shutting down", remedy="Try again when it is back.")
                    )

        self._tasks.create_task(run_detached(), name="standalone-call")
        return await outcome


def _grace_of(request: pb.StopOwnContainerRequest) -> float | None:
    return request.grace_seconds if request.HasField("grace_seconds") else None
