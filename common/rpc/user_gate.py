"""Authorize a user's call for `AuthInterceptor` (server.py) by looking the user up in the cluster's state."""

from collections.abc import Callable
from typing import Protocol

from pyswarm.common.clock import Clock
from pyswarm.common.rpc.access import Rule
from pyswarm.common.rpc.identity import Caller
from pyswarm.common.rpc.user_access import check_may_call, check_same_rights, valid_user
from pyswarm.proto.errors import NoLeader, PermissionDenied
from pyswarm.proto.model.users import User


class UserDirectory(Protocol):
    """A manager's copy of the cluster's users."""

    def find(self, user_id: str) -> User | None:
        """Raises NoLeader if the copy may be too old to trust."""

    async def catch_up(self) -> None:
        """Wait until the copy includes everything committed so far. Gives up silently after a few seconds."""


async def admit_user(caller: Caller, rule: Rule, users: UserDirectory, clock: Clock) -> Callable[[], User]:
    """Authorize the call, and return a function that rechecks the user's access and returns the current record.

    Both this function and the returned one raise PermissionDenied or NoLeader.
    """

    def look_up() -> User:
        return valid_user(users.find(caller.user_id), key_id=caller.key_id, now=clock.now())

    try:
        initial_user = look_up()
        check_may_call(initial_user, rule)
    except (PermissionDenied, NoLeader):
        # A follower may not have applied the key or role that the leader has just granted.
        await users.catch_up()
        initial_user = look_up()
        check_may_call(initial_user, rule)

    def find_user() -> User:
        user = look_up()
        check_same_rights(user, admitted=initial_user)
        return user

    return find_user
