"""Client for the RollingReboots service."""

from typing import TYPE_CHECKING

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.proto.v1 import reboots_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.proto.v1.reboots_pb2_grpc import RollingRebootsAsyncStub


class RebootsClient:
    def __init__(self, control: ControlClient) -> None:
        self._stub: RollingRebootsAsyncStub = service_stub(control.channel, pb, "RollingReboots")

    async def preview(self, request: pb.StartRebootRequest) -> pb.RebootPreview:
        return await self._stub.PlanReboot(request, timeout=CALL_TIMEOUT_SECONDS)

    async def start(self, request: pb.StartRebootRequest) -> pb.RebootStatus:
        return await self._stub.StartReboot(request, timeout=CALL_TIMEOUT_SECONDS)

    async def status(self) -> pb.RebootStatus:
        return await self._stub.GetReboot(pb.GetRebootRequest(), timeout=CALL_TIMEOUT_SECONDS)

    async def resume(self, *, skip: bool) -> pb.RebootStatus:
        return await self._stub.ResumeReboot(pb.ResumeRebootRequest(skip=skip), timeout=CALL_TIMEOUT_SECONDS)

    async def cancel(self) -> pb.RebootStatus:
        return await self._stub.CancelReboot(pb.CancelRebootRequest(), timeout=CALL_TIMEOUT_SECONDS)

    async def set_window(self, window: pb.RebootWindow | None) -> pb.RebootStatus:
        request = pb.SetRebootWindowRequest(window=window)
        return await self._stub.SetRebootWindow(request, timeout=CALL_TIMEOUT_SECONDS)
