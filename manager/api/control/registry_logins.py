"""Registry login methods of the Control service. No response contains a password or a token.

The leader's own runtime makes every registry request that needs a stored login, so the login stays on that node.
"""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

from pyswarm.common import previous_release
from pyswarm.common.log import get_logger
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.common.values.logins import parse_registry, username_of
from pyswarm.manager.api.caller import caller_rights
from pyswarm.manager.api.control.cluster import require_cluster
from pyswarm.manager.api.servicer import StoreServicer
from pyswarm.manager.core.operations import registry_logins as decide
from pyswarm.manager.core.operations.cluster_images import images_named, may_be_in_registry
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import InvalidArgument, NotFound, OutcomeUnknown, PermissionDenied, Unavailable, Unreachable
from pyswarm.proto.model.logins import ANONYMOUS, Login, StoredLogin
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2, runtime_pb2_grpc

log = get_logger(__name__)

LOGIN_BYTES_MAX: Final = 16 * 1024
"""ECR's tokens and Google's key files, the largest logins in use, have about 3 KiB."""

_REGISTRY_SECONDS: Final = 20.0


class RegistryLoginMethods(StoreServicer):
    """Mixed into the Control servicer."""

    _runtime_socket: Path | None

    async def SetRegistryLogin(self, request: pb.SetRegistryLoginRequest, context: Any) -> pb.SetRegistryLoginResponse:
        ((registry, login),) = logins_in({request.registry: request.login}).items()
        is_verified = await self._verify(registry, login)
        await self._writer.update(
            lambda view: decide.set_cluster_login(require_cluster(view), registry, login, now=self._clock.now())
        )
        log.info("stored the cluster's registry login", registry=registry)
        return pb.SetRegistryLoginResponse(is_verified=is_verified)

    async def _verify(self, registry: str, login: Login) -> bool:
        """Return whether the login could be checked. Raises PermissionDenied, Unavailable."""
        if not login.password:
            return False
        try:
            async with self._runtime(registry) as runtime:
                request = runtime_pb2.CheckLoginRequest(registry=registry, login=login.password)
                await runtime.CheckLogin(request, timeout=_REGISTRY_SECONDS)
        except _NoRuntime:
            return False
        return True

    async def RemoveRegistryLogin(
        self, request: pb.RemoveRegistryLoginRequest, context: Any
    ) -> pb.RemoveRegistryLoginResponse:
        registry = parse_registry(request.registry)
        await self._writer.update(lambda snapshot: decide.remove_cluster_login(require_cluster(snapshot), registry))
        log.info("removed the cluster's registry login", registry=registry)
        return pb.RemoveRegistryLoginResponse()

    async def ListRegistryLogins(
        self, request: pb.ListRegistryLoginsRequest, context: Any
    ) -> pb.ListRegistryLoginsResponse:
        snapshot = await self._read()
        logins = [_summary(stored) for stored in require_cluster(snapshot).logins]
        for service in filter(caller_rights().can_see, snapshot.services()) if request.with_services else ():
            logins += [_summary(stored, service.spec.name) for stored in service.logins]
        return pb.ListRegistryLoginsResponse(logins=logins, can_store=previous_release.CLIENTS_NEED_SUPPORT_FLAGS)

    async def GetRemoteImage(self, request: pb.GetRemoteImageRequest, context: Any) -> pb.GetRemoteImageResponse:
        reference = parse_reference(request.reference)
        snapshot = await self._read()
        if reference.digest and not may_be_in_registry(images_named(snapshot, request.reference)):
            raise NotFound(
                "only the cluster has this image, and no node has described it",
                remedy="`pyswarm image ls --cluster` lists the nodes that hold it.",
            )
        services = filter(caller_rights().can_see, filter(None, map(snapshot.service_by_name, request.services)))
        refusals: list[NotFound | PermissionDenied] = []
        stored = decide.logins_for(snapshot, request.reference, services)
        supplied = [request.login] if request.login.ByteSize() else []
        # None makes the runtime use this node's own login, if it has one.
        node_logins = [*supplied, None] if request.as_node else []
        for login in (*node_logins, *(to_message(entry, runtime_pb2.RegistryLogin) for entry in stored)):
            query = runtime_pb2.ResolveImageRequest(reference=request.reference, login=login)
            try:
                async with self._runtime(reference.registry) as runtime:
                    if request.only_digest:
                        resolved = await runtime.ResolveImage(query, timeout=_REGISTRY_SECONDS)
                        return pb.GetRemoteImageResponse(image=runtime_pb2.RemoteImage(digest=resolved.digest))
                    image = await runtime.DescribeRemoteImage(query, timeout=_REGISTRY_SECONDS)
                    return pb.GetRemoteImageResponse(image=image)
            except (NotFound, PermissionDenied) as error:
                refusals.append(error)
        if refusals:
            raise refusals[0]
        return pb.GetRemoteImageResponse()

    @asynccontextmanager
    async def _runtime(self, registry: str) -> AsyncIterator["runtime_pb2_grpc.RuntimeAsyncStub"]:
        """Yield a stub of this node's runtime. Connection errors are reworded so as not to mislead the caller."""
        no_runtime = _NoRuntime(f"cannot query registry {registry}: the leader's runtime is not running")
        if self._runtime_socket is None:
            raise no_runtime
        try:
            async with open_unix_channel(self._runtime_socket) as channel:
                yield runtime_pb2_grpc.RuntimeStub(channel)
        except Unreachable as error:
            raise no_runtime from error
        except OutcomeUnknown as error:
            raise Unavailable(
                f"registry {registry} did not respond to the leader within {_REGISTRY_SECONDS:g} s",
                remedy="Check the registry's address, and that the managers can reach it.",
            ) from error


class _NoRuntime(Unavailable):
    remedy = "Try again; `pyswarm info` on the leader shows its daemons."


def logins_in(messages: Mapping[str, runtime_pb2.RegistryLogin]) -> dict[str, Login]:
    """Return a request's logins by normalized registry. Raises InvalidArgument, whose text quotes no credential."""
    logins = {}
    for name, message in messages.items():
        registry, login = parse_registry(name), from_message(message, Login)
        if login == ANONYMOUS:
            raise InvalidArgument(f"the login for {registry} is empty", remedy="Give a username and a password.")
        if message.ByteSize() > LOGIN_BYTES_MAX:
            raise InvalidArgument(
                f"the login for {registry} has more than {LOGIN_BYTES_MAX} bytes",
                remedy="Check that the password is not a whole file by mistake, and log in again.",
            )
        if not all(text.isascii() and text.isprintable() for text in (login.password, login.registry_token)):
            raise InvalidArgument(f"the login for {registry} contains invalid characters", remedy="Log in again.")
        logins[registry] = login
    return logins


def _summary(stored: StoredLogin, service: str = "") -> pb.RegistryLoginSummary:
    return pb.RegistryLoginSummary(
        registry=stored.registry, username=username_of(stored.login), service=service, stored_at=stored.stored_at
    )
