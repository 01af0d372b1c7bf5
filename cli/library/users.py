"""Create and update users, with warnings about scopes that overlap and quotas that are already exceeded."""

from collections.abc import Mapping
from functools import partial
from typing import Any

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.security.users import UsersClient
from pyswarm.cli.library.optimistic_update import update_with_retry
from pyswarm.cli.view.cluster.quotas import overlap_warnings, quota_warnings
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.users import Quota, User, UserSpec
from pyswarm.proto.v1 import users_pb2 as pb


async def create_user(client: UsersClient, spec: UserSpec, key: pb.KeyRequest | None) -> pb.Enrollment:
    """Without `key`, the enrollment has an invitation."""
    # Nothing may fail after the write, or the invitation would be lost.
    users = await client.users() if spec.is_scoped else ()
    enrollment = await client.create(spec, key)

    usage = from_message(enrollment.usage, Quota)
    unlimited = UserSpec(spec.name, spec.role, expires_at=spec.expires_at)
    notices.warn_each([*overlap_warnings(spec, users), *quota_warnings(unlimited, spec, usage)])
    return enrollment


async def update_user(client: UsersClient, name: str, changes: Mapping[str, Any]) -> None:
    """`changes` has fields of `UserSpec` and of `Quota`."""

    async def write(current: User) -> User:
        await client.update(current, changed_user(current.spec, changes))
        return current

    before = await update_with_retry(partial(client.user, name), write)
    after, usage = await client.user_with_usage(before.id)
    if "stacks" in changes or after.spec.restricts_stacks:
        notices.warn_each(overlap_warnings(after.spec, await client.users()))
    notices.warn_each(quota_warnings(before.spec, after.spec, usage or Quota()))


def changed_user(spec: UserSpec, changes: Mapping[str, Any]) -> UserSpec:
    figures = {name: value for name, value in changes.items() if name in Quota.__struct_fields__}
    quota = replace(spec.quota or Quota(), **figures)
    others = {name: value for name, value in changes.items() if name not in figures}
    return replace(spec, quota=None if quota == Quota() else quota, **others)
