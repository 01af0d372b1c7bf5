"""Client for managing users: takes and returns model objects."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, TypeVar

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, connect
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.proto.codec.messages import check_understood, from_message, to_message
from pyswarm.proto.model.users import Quota, User, UserSpec
from pyswarm.proto.v1 import users_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.proto.v1.users_pb2_grpc import UsersAsyncStub


T = TypeVar("T")


class UsersClient:
    """A user is given by id, name or id prefix."""

    def __init__(self, channel: Any) -> None:
        self._stub: UsersAsyncStub = service_stub(channel, pb, "Users")

    async def create(self, spec: UserSpec, key: pb.KeyRequest | None = None) -> pb.Enrollment:
        """Create the user with this key, or else with an invitation."""
        request = pb.CreateUserRequest(spec=to_message(spec, pb.UserSpec), key=key)
        return await _call(self._stub.CreateUser, request)

    async def invite(self, user: str, key: pb.KeyRequest | None = None) -> pb.Enrollment:
        return await _call(self._stub.InviteUser, pb.InviteUserRequest(user=user, key=key))

    async def users(self) -> Sequence[User]:
        response = await _call(self._stub.ListUsers, pb.ListUsersRequest())
        return [from_message(message, User) for message in response.users]

    async def user(self, user: str) -> User:
        return (await self.user_with_usage(user))[0]

    async def user_with_usage(self, user: str) -> tuple[User, Quota | None]:
        """The usage is None for a user without a scope."""
        response = await _call(self._stub.ListUsers, pb.ListUsersRequest(users=[user]))
        (message,) = response.users
        # The caller may write the spec back, which would drop any restriction that this version does not know.
        check_understood(message.spec)
        usage = from_message(response.usage[message.id], Quota) if message.id in response.usage else None
        return from_message(message, User), usage

    async def update(self, user: User, spec: UserSpec) -> None:
        request = pb.UpdateUserRequest(user=user.id, version=user.version, spec=to_message(spec, pb.UserSpec))
        await _call(self._stub.UpdateUser, request)

    async def revoke(self, user: str, key: str = "") -> pb.RevokeUserKeysResponse:
        return await _call(self._stub.RevokeUserKeys, pb.RevokeUserKeysRequest(user=user, key=key))

    async def remove(self, user: str) -> None:
        await _call(self._stub.RemoveUser, pb.RemoveUserRequest(user=user))


@asynccontextmanager
async def connect_users(settings: Settings) -> AsyncIterator[UsersClient]:
    async with connect(settings) as client:
        yield UsersClient(client.channel)


async def _call(method: Callable[..., Awaitable[T]], request: Any) -> T:
    return await method(request, timeout=CALL_TIMEOUT_SECONDS)
