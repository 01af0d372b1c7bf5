"""Client for standalone containers, over the unix socket of the worker that manages them.

It does not import the object model, which `ps` does not need.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, TypeVar

from pyswarm.cli.client.local.runtime import CALL_TIMEOUT_SECONDS
from pyswarm.cli.client.local.worker import worker_channel
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.v1 import local_pb2 as pb
from pyswarm.proto.v1 import types_pb2

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from pyswarm.proto.model.confinement import Tuning
    from pyswarm.proto.model.resources import Resources
    from pyswarm.proto.model.standalone import StandaloneRestartPolicy, StandaloneSpec
    from pyswarm.proto.v1 import local_pb2_grpc

M = TypeVar("M", bound="Message")


class StandaloneClient:
    """Calls have no deadline if they may wait for a grace period, or for volumes to be populated or removed."""

    def __init__(self, channel: Any) -> None:
        self._stub: local_pb2_grpc.LocalAsyncStub = service_stub(channel, pb, "Local")

    async def create(self, spec: "StandaloneSpec") -> pb.CreateOwnContainerResponse:
        return await self._stub.CreateOwnContainer(pb.CreateOwnContainerRequest(spec=_encode(spec, pb.StandaloneSpec)))

    async def start(self, container: str) -> None:
        await self._stub.StartOwnContainer(pb.ContainerSelector(container=container))

    async def stop(self, container: str, grace_seconds: int | None, signal: str) -> None:
        request = pb.StopOwnContainerRequest(container=container, grace_seconds=grace_seconds, signal=signal)
        await self._stub.StopOwnContainer(request)

    async def restart(self, container: str, grace_seconds: int | None, signal: str) -> None:
        request = pb.StopOwnContainerRequest(container=container, grace_seconds=grace_seconds, signal=signal)
        await self._stub.RestartOwnContainer(request)

    async def kill(self, container: str, signal: str) -> None:
        request = pb.KillOwnContainerRequest(container=container, signal=signal)
        await self._stub.KillOwnContainer(request, timeout=CALL_TIMEOUT_SECONDS)

    async def rename(self, container: str, name: str) -> None:
        request = pb.RenameOwnContainerRequest(container=container, name=name)
        await self._stub.RenameOwnContainer(request, timeout=CALL_TIMEOUT_SECONDS)

    async def update(
        self, container: str, limits: "Resources", tuning: "Tuning", restart: "StandaloneRestartPolicy"
    ) -> None:
        request = pb.UpdateOwnContainerRequest(
            container=container,
            limits=_encode(limits, types_pb2.Resources),
            without_swap=not limits.swap_bytes,
            tuning=_encode(tuning, types_pb2.Tuning),
            restart=_encode(restart, pb.StandaloneRestartPolicy),
        )
        await self._stub.UpdateOwnContainer(request, timeout=CALL_TIMEOUT_SECONDS)

    async def remove(self, container: str, *, force: bool, with_volumes: bool) -> None:
        request = pb.RemoveOwnContainerRequest(container=container, force=force, with_volumes=with_volumes)
        await self._stub.RemoveOwnContainer(request)

    async def get(self, container: str) -> pb.StandaloneContainer:
        return await self._stub.GetOwnContainer(pb.ContainerSelector(container=container), timeout=CALL_TIMEOUT_SECONDS)

    async def records(self) -> pb.ListOwnContainersResponse:
        request = pb.ListOwnContainersRequest(without_as_sent=True)
        return await self._stub.ListOwnContainers(request, timeout=CALL_TIMEOUT_SECONDS)

    async def wait(self, container: str) -> int:
        return await (await self.watch_for(container, "not-running"))()

    async def watch_for(self, container: str, condition: str) -> Callable[[], Awaitable[int]]:
        """Register a wait with the worker; return a function that awaits the condition and returns the exit code."""
        request = pb.WaitOwnContainerRequest(container=container, condition=condition)
        responses = aiter(self._stub.WaitOwnContainer(request))
        await anext(responses)

        async def wait_for_exit_code() -> int:
            async for response in responses:
                return response.exit_code
            raise Unavailable("the worker closed the call without a response", remedy="Try again.")

        return wait_for_exit_code


def _encode(record: Any, message_type: type[M]) -> M:
    from pyswarm.proto.codec.messages import to_message

    return to_message(record, message_type)


@asynccontextmanager
async def connect_standalone(settings: Settings) -> AsyncIterator[StandaloneClient]:
    """Yield a client; the node's daemons are started if they do not run."""
    async with worker_channel(settings) as channel:
        yield StandaloneClient(channel)
