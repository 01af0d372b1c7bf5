"""Decide whether a user may make a call, from the user's stored record and the method's rule.

This covers the method as a whole. What a call may read and write is decided in manager/api/access/.
"""

from typing import Final

from msgspec.structs import replace

from pyswarm.common.rpc.access import Rule
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.users import User, UserRole

_ASK_FOR_INVITATION: Final = "Ask an admin for an invitation (`pyswarm user invite {name}`) and create a new context."


def valid_user(user: User | None, *, key_id: str, now: float) -> User:
    """Return the user if it exists, has this key and has not expired. Raises PermissionDenied."""
    if user is None:
        raise PermissionDenied(
            "the user that these credentials belong to was removed from the cluster",
            remedy="Ask an admin to create a user for you (`pyswarm user create`), and create a new context.",
        )
    if not user.has_key(key_id):
        raise PermissionDenied(
            f"key {key_id[:12]} of user {user.spec.name} was revoked",
            remedy=_ASK_FOR_INVITATION.format(name=user.spec.name),
        )
    check_not_expired(user, now=now)
    return user


def check_not_expired(user: User, *, now: float) -> None:
    if user.spec.has_expired(now):
        raise PermissionDenied(
            f"user {user.spec.name} has expired",
            remedy=f"An admin can extend it: `pyswarm user update {user.spec.name} --expires 90d`.",
        )


def check_may_call(user: User, rule: Rule) -> None:
    """Raise PermissionDenied unless the user's role and scope allow the method."""
    name = user.spec.name
    if rule.user is None:
        raise PermissionDenied(
            f"users may not make this request: it is open to {rule}", remedy="Run it as root on the node."
        )
    if user.spec.role < rule.user:
        role = rule.user.name.lower()
        # Admins cannot be limited to stacks, so the obvious command would fail for a scoped user.
        remedy = "Ask an admin to do it"
        if rule.user is not UserRole.ADMIN or not user.spec.is_scoped:
            remedy += f", or to run `pyswarm user update {name} --role {role}`"
        raise PermissionDenied(
            f"this request needs the role {role}, and user {name} has the role {user.spec.role.name.lower()}",
            remedy=f"{remedy}.",
        )
    if user.spec.is_scoped and not rule.scoped:
        raise PermissionDenied(
            f"this request concerns the whole cluster, and user {name} is limited to {', '.join(user.spec.stacks)}",
            remedy="Ask an admin, or a user who is not limited to stacks, to do it.",
        )


def check_same_rights(user: User, *, admitted: User) -> None:
    """Raise PermissionDenied if the role or scope has changed: an open call may filter its results by the old ones."""
    if user is not admitted and replace(user.spec, expires_at=admitted.spec.expires_at) != admitted.spec:
        raise PermissionDenied(
            f"the role or scope of user {user.spec.name} was changed during the call", remedy="Run the command again."
        )
