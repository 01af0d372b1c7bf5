"""The client for notification destinations. The managers never return a destination's URL."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final, TypeVar

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, connect
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.proto.v1 import notifications_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.proto.v1.notifications_pb2_grpc import NotificationsAsyncStub

T = TypeVar("T")

DELIVERY_TIMEOUT_SECONDS: Final = 60.0
"""The leader times out first, so it can report the cause."""


class NotificationsClient:
    def __init__(self, channel: Any) -> None:
        self._stub: NotificationsAsyncStub = service_stub(channel, pb, "Notifications")

    async def add(self, *, name: str, url: str, minimum_severity: str, is_heartbeat: bool) -> pb.Destination:
        request = pb.AddDestinationRequest(
            name=name, url=url, minimum_severity=minimum_severity, is_heartbeat=is_heartbeat
        )
        return await _call(self._stub.AddDestination, request, DELIVERY_TIMEOUT_SECONDS)

    async def destinations(self) -> list[pb.Destination]:
        response = await _call(self._stub.ListDestinations, pb.ListDestinationsRequest())
        return sorted(response.destinations, key=lambda destination: destination.name)

    async def remove(self, name: str) -> None:
        await _call(self._stub.RemoveDestination, pb.DestinationName(name=name))

    async def resume(self, name: str) -> None:
        await _call(self._stub.ResumeDestination, pb.DestinationName(name=name))

    async def test(self, name: str) -> pb.Destination:
        return await _call(self._stub.TestDestination, pb.DestinationName(name=name), DELIVERY_TIMEOUT_SECONDS)


@asynccontextmanager
async def connect_notifications(settings: Settings) -> AsyncIterator[NotificationsClient]:
    async with connect(settings) as client:
        yield NotificationsClient(client.channel)


async def _call(method: Callable[..., Awaitable[T]], request: Any, timeout_seconds: float = CALL_TIMEOUT_SECONDS) -> T:
    return await method(request, timeout=timeout_seconds)
