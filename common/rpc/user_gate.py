"""Admit a user's call: the part of the gate (server.py) that looks the caller up in the cluster's state."""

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


async def admit_user(caller: Caller, method: str, rule: Rule, users: UserDirectory, clock: Clock) -> Callable[[], User]:
    """Return a function that returns the user for as long as the call stays authorized.

    Both raise PermissionDenied or NoLeader.
    """

    def look_up() -> User:
        return valid_user(users.find(caller.user_id), key_id=caller.key_id, now=clock.now())

    try:
        admitted = look_up()
        check_may_call(admitted, method, rule)
    except (PermissionDenied, NoLeader):
        # A follower may not have applied the key or role that the leader has just granted.
        await users.catch_up()
        admitted = look_up()
        check_may_call(admitted, method, rule)

    def find_user() -> User:
        user = look_up()
        check_same_rights(user, admitted=admitted)
        return user

    return find_user
