"""Client for the RootRotations service."""

from collections.abc import Awaitable
from typing import TYPE_CHECKING

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.clients.root_rotation import ROTATE_TIMEOUT_SECONDS
from pyswarm.proto.v1 import root_rotation_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.proto.v1.root_rotation_pb2_grpc import RootRotationsAsyncStub


class RootRotationClient:
    def __init__(self, control: ControlClient) -> None:
        self._control = control
        self._stub: RootRotationsAsyncStub = service_stub(control.channel, pb, "RootRotations")

    async def rotate(self, request: pb.RotateRootCARequest) -> pb.RootRotationStatus:
        return await self._status_of(self._stub.RotateRootCA(request, timeout=ROTATE_TIMEOUT_SECONDS))

    async def force(self) -> pb.RootRotationStatus:
        request = pb.ForceRootRotationRequest()
        return await self._status_of(self._stub.ForceRootRotation(request, timeout=CALL_TIMEOUT_SECONDS))

    async def abort(self, *, force: bool) -> pb.RootRotationStatus:
        request = pb.AbortRootRotationRequest(force=force)
        return await self._status_of(self._stub.AbortRootRotation(request, timeout=CALL_TIMEOUT_SECONDS))

    async def status(self) -> pb.RootRotationStatus:
        request = pb.GetRootRotationRequest()
        return await self._status_of(self._stub.GetRootRotation(request, timeout=CALL_TIMEOUT_SECONDS))

    async def _status_of(self, call: Awaitable[pb.RootRotationStatus]) -> pb.RootRotationStatus:
        status = await call
        # A context must learn the new root now: the rotation may be over before it connects again.
        self._control.trust_roots(status.bundle_pem)
        return status
