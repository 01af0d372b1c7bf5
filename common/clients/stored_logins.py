"""Use the registry logins that the managers store. Shared by the CLI and the engine."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from pyswarm.proto.errors import FailedPrecondition, NotFound, PermissionDenied, Unreachable
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import control_pb2_grpc, runtime_pb2

_TIMEOUT_SECONDS: Final = 30.0


class StoredLogins:
    """`manager` is a channel to a manager."""

    def __init__(self, manager: Any) -> None:
        self._control: control_pb2_grpc.ControlAsyncStub = control_pb2_grpc.ControlStub(manager)

    async def resolve_digest(
        self, reference: str, resolve_locally: Callable[[], Awaitable[str]], *, services: Sequence[str] = ()
    ) -> str:
        """Return the digest from `resolve_locally`. Raises SwarmError.

        If the registry refuses access, the leader tries the logins of the named services and of the cluster.
        """
        try:
            return await resolve_locally()
        except (NotFound, PermissionDenied) as refusal:
            request = pb.GetRemoteImageRequest(reference=reference, services=services, only_digest=True)
            return (await self._ask_leader(request, refusal)).digest

    async def resolve_on_leader(
        self, reference: str, login: runtime_pb2.RegistryLogin | None, *, services: Sequence[str]
    ) -> str:
        """Return the digest, for a client without a runtime. The leader tries `login` first. Raises SwarmError."""
        request = pb.GetRemoteImageRequest(
            reference=reference, services=services, only_digest=True, as_node=True, login=login
        )
        return (await self._ask_leader(request, NotFound(f"the leader could not look up {reference}"))).digest

    async def describe(
        self,
        reference: str,
        describe_locally: Callable[[], Awaitable[runtime_pb2.RemoteImage]],
        *,
        services: Sequence[str] = (),
    ) -> runtime_pb2.RemoteImage:
        """Like `resolve_digest`, with the image's platforms. Without a manager, the registry's refusal is raised."""
        try:
            return await describe_locally()
        except (NotFound, PermissionDenied) as refusal:
            return await self._ask_leader(pb.GetRemoteImageRequest(reference=reference, services=services), refusal)

    async def describe_on_leader(
        self, reference: str, login: runtime_pb2.RegistryLogin | None, *, services: Sequence[str]
    ) -> runtime_pb2.RemoteImage:
        """Like `resolve_on_leader`, with the image's platforms."""
        request = pb.GetRemoteImageRequest(reference=reference, services=services, as_node=True, login=login)
        return await self._ask_leader(request, NotFound(f"the leader could not look up {reference}"))

    async def _ask_leader(
        self, request: pb.GetRemoteImageRequest, refusal: NotFound | PermissionDenied
    ) -> runtime_pb2.RemoteImage:
        try:
            response = await self._control.GetRemoteImage(request, timeout=_TIMEOUT_SECONDS)
        except (FailedPrecondition, Unreachable):
            raise refusal from None  # no manager is available
        if not response.HasField("image"):
            raise refusal
        return response.image
