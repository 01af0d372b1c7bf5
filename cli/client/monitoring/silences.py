"""The client for silences."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, connect
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.proto.v1 import notifications_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.proto.v1.notifications_pb2_grpc import NotificationsAsyncStub


class SilencesClient:
    """A `target` is a rule or a subject, or empty for all alerts."""

    def __init__(self, channel: Any) -> None:
        self._stub: NotificationsAsyncStub = service_stub(channel, pb, "Notifications")

    async def set(self, target: str, *, duration_seconds: float) -> pb.Silence:
        request = pb.SetSilenceRequest(target=target, duration_seconds=duration_seconds)
        return await self._stub.SetSilence(request, timeout=CALL_TIMEOUT_SECONDS)

    async def silences(self) -> list[pb.Silence]:
        return list((await self._stub.ListSilences(pb.ListSilencesRequest(), timeout=CALL_TIMEOUT_SECONDS)).silences)

    async def end(self, target: str) -> None:
        await self._stub.EndSilence(pb.EndSilenceRequest(target=target), timeout=CALL_TIMEOUT_SECONDS)


@asynccontextmanager
async def connect_silences(settings: Settings) -> AsyncIterator[SilencesClient]:
    async with connect(settings) as client:
        yield SilencesClient(client.channel)
