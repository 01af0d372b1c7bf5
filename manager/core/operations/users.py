"""Decide how users, their keys and their invitations change (pure). Errors are SwarmErrors with a remedy.

The limit on users and the uniqueness of keys and scopes depend on other objects, so callers hold `Writer.serialized`.
"""

from typing import Final

from msgspec.structs import replace

from pyswarm.common.validation.users import validate_user_spec
from pyswarm.manager.store.changes import Change, Create, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import (
    AlreadyExists,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    OutOfSequence,
    PermissionDenied,
    Reason,
    ResourceExhausted,
)
from pyswarm.proto.model.users import Invitation, RemovedUser, User, UserKey, UserSpec

USERS_MAX: Final = 1000
REMOVED_MAX: Final = 1000
"""How many removed users are remembered, so that the audit log can show their names."""
KEYS_MAX: Final = 10
INVITATION_SECONDS: Final = 24 * 3600.0

NEW_INVITATION_REMEDY: Final = "Ask an admin for a new invitation (`pyswarm user invite NAME`)."

Grant = UserKey | Invitation
"""How a user gets one more key: directly, or by redeeming an invitation."""


def find_user(snapshot: Snapshot, reference: str) -> User:
    """Return the user with this id, name or unique id prefix.

    A prefix has at least 8 characters: `user rm a` must not remove a user whose id happens to begin with "a".
    """
    user = snapshot.find(User, reference) or snapshot.named(User, reference)
    if user is not None:
        return user
    matches = [u for u in snapshot.all(User) if len(reference) >= 8 and u.id.startswith(reference)]
    if len(matches) != 1:
        raise NotFound(f"no such user: {reference}", remedy="`pyswarm user ls` lists them.")
    return matches[0]


def holder_of(snapshot: Snapshot, digest: str) -> User | None:
    """Return the user who has the key with this id, or the invitation with this digest."""
    return next(iter(snapshot.found_by(User, "digest", digest)), None)


def create_user(snapshot: Snapshot, spec: UserSpec, grant: Grant, *, user_id: str, now: float) -> Plan:
    validate_user_spec(spec)
    _check_expiry_in_future(spec, now)
    if snapshot.named(User, spec.name) is not None:
        raise AlreadyExists(
            f"user {spec.name} already exists",
            remedy=f"`pyswarm user invite {spec.name}` adds a key to it, and `pyswarm user update` changes it.",
            reason=Reason.NAME_TAKEN,
        )
    if snapshot.count("user") >= USERS_MAX:
        raise ResourceExhausted(
            f"the cluster has {USERS_MAX} users, the maximum",
            remedy="Remove some: `pyswarm user ls --filter status=expired` lists those that have expired.",
        )
    return Plan((Create(_with_grant(snapshot, User(user_id, spec=spec), grant)),), why="a user is created")


def update_user(user: User, spec: UserSpec, *, version: int, now: float) -> Plan:
    validate_user_spec(spec)
    if version != user.version:
        raise OutOfSequence(f"user {user.spec.name} was changed by someone else meanwhile")
    if spec.name != user.spec.name:
        raise InvalidArgument(f"user {user.spec.name} cannot be renamed", remedy="Create another user instead.")
    if spec.expires_at != user.spec.expires_at:
        _check_expiry_in_future(spec, now)
    return Plan() if spec == user.spec else Plan((Update(replace(user, spec=spec)),), why="a user is updated")


def invite_user(snapshot: Snapshot, user: User, grant: Grant, *, now: float) -> Plan:
    if user.spec.has_expired(now):
        raise FailedPrecondition(
            f"user {user.spec.name} has expired",
            remedy=f"Extend the user's expiry first: `pyswarm user update {user.spec.name} --expires 90d`.",
        )
    return Plan((Update(_with_grant(snapshot, user, grant)),), why="a user may have another key")


def redeem_invitation(snapshot: Snapshot, secret_digest: str, key: UserKey, *, now: float) -> Plan:
    """Register the key and consume the invitation."""
    user = holder_of(snapshot, secret_digest)
    if user is None or user.invitation is None:
        raise PermissionDenied(
            "the invitation is not valid: it was used, revoked, or replaced by a newer one",
            remedy=NEW_INVITATION_REMEDY,
        )
    if user.invitation.expires_at <= now:
        raise PermissionDenied("the invitation has expired: it was valid for 24 hours", remedy=NEW_INVITATION_REMEDY)
    return Plan((Update(_with_grant(snapshot, replace(user, invitation=None), key)),), why="an invitation is redeemed")


def keys_to_revoke(user: User, reference: str) -> tuple[UserKey, ...]:
    """Return the key with this unique id prefix; all keys for ""."""
    keys = tuple(key for key in user.keys if key.id.startswith(reference))
    remedy = f"`pyswarm user inspect --pretty {user.spec.name}` lists the keys."
    if reference and not keys:
        raise NotFound(f"user {user.spec.name} has no key {reference}", remedy=remedy)
    if reference and len(keys) > 1:
        raise InvalidArgument(f"{reference} is ambiguous: it matches {len(keys)} keys", remedy=remedy)
    return keys


def revoke_keys(user: User, reference: str) -> Plan:
    """Revoke one key, or for "" all keys and the open invitation."""
    revoked = keys_to_revoke(user, reference)
    keys = tuple(key for key in user.keys if key not in revoked)
    changed = replace(user, keys=keys, invitation=user.invitation if reference else None)
    return Plan() if changed == user else Plan((Update(changed),), why="keys are revoked")


def remove_user(snapshot: Snapshot, user: User) -> Plan:
    changes: list[Change] = [Delete("user", user.id, user.version)]
    changes.append(Create(RemovedUser(user.id, name=user.spec.name, key_ids=tuple(key.id for key in user.keys))))
    if (excess := snapshot.count("removed_user") + 1 - REMOVED_MAX) > 0:
        oldest = sorted(snapshot.all(RemovedUser), key=lambda removed: removed.created_at)[:excess]
        changes += (Delete("removed_user", removed.id) for removed in oldest)
    return Plan(tuple(changes), why="a user is removed")


def _with_grant(snapshot: Snapshot, user: User, grant: Grant) -> User:
    name = user.spec.name
    if len(user.keys) >= KEYS_MAX:
        raise ResourceExhausted(
            f"user {name} has {KEYS_MAX} keys, the maximum",
            remedy=f"An admin can revoke one: `pyswarm user revoke {name} KEY`.",
        )
    if isinstance(grant, Invitation):
        return replace(user, invitation=grant)
    if holder_of(snapshot, grant.id) is not None:
        raise AlreadyExists("this key is registered already", remedy="Use a new key for each user and context.")
    return replace(user, keys=(*user.keys, grant))


def _check_expiry_in_future(spec: UserSpec, now: float) -> None:
    if spec.has_expired(now):
        raise InvalidArgument(
            f"user {spec.name}: the expiry is in the past",
            remedy=f"Give a later expiry. To lock the user out now, run `pyswarm user revoke {spec.name}`.",
        )
