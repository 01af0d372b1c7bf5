"""The Users service: admins manage users, and every caller can ask who it is."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Any

from pyswarm.common.log import get_logger
from pyswarm.common.pki.invitation import SECRET_BYTES, make_invitation
from pyswarm.common.rpc.identity import current_caller, current_user
from pyswarm.manager.api.access.logs import with_access_times
from pyswarm.manager.api.access.quotas import scope_usage
from pyswarm.manager.api.access.scope import check_scope
from pyswarm.manager.api.control.cluster import require_cluster
from pyswarm.manager.api.identity.user_certificates import cluster_contact, requested_key
from pyswarm.manager.api.servicer import StoreServicer
from pyswarm.manager.core.operations import users as decide
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Overrun
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.model.users import Invitation, User, UserSpec
from pyswarm.proto.v1 import users_pb2 as pb
from pyswarm.proto.v1 import users_pb2_grpc

log = get_logger(__name__)


class UsersServicer(StoreServicer, users_pb2_grpc.UsersServicer):
    async def CreateUser(self, request: pb.CreateUserRequest, context: Any) -> pb.Enrollment:
        spec, user_id = from_message(request.spec, UserSpec), self._entropy.new_id()

        def create(snapshot: Snapshot, grant: decide.Grant) -> Plan:
            plan = decide.create_user(snapshot, spec, grant, user_id=user_id, now=self._clock.now())
            check_scope(snapshot, spec)
            return with_access_times(snapshot, plan, now=self._clock.now())

        enrollment = await self._enroll(request, create)
        if spec.restricts_stacks:
            enrollment.usage.CopyFrom(await _usage_message(self._store.view, spec))
        log.info("user created", user=spec.name, role=spec.role.name.lower())
        return enrollment

    async def InviteUser(self, request: pb.InviteUserRequest, context: Any) -> pb.Enrollment:
        def invite(snapshot: Snapshot, grant: decide.Grant) -> Plan:
            return decide.invite_user(snapshot, decide.find_user(snapshot, request.user), grant, now=self._clock.now())

        enrollment = await self._enroll(request, invite)
        log.info("user invited", user=enrollment.user.spec.name)
        return enrollment

    async def _enroll(
        self, request: pb.CreateUserRequest | pb.InviteUserRequest, plan_for: Callable[[Snapshot, decide.Grant], Plan]
    ) -> pb.Enrollment:
        """Register the request's key for the user. If the request has no key, create an invitation instead."""
        now = self._clock.now()
        grant: decide.Grant
        if request.HasField("key"):
            grant, invitation = requested_key(request.key, now=now), ""
        else:
            roots = require_cluster(self._store.view).root_ca.bundle_pem
            token = make_invitation(roots, self._entropy.bytes(SECRET_BYTES))
            grant, invitation = Invitation(token.secret_digest, now + decide.INVITATION_SECONDS), str(token)
        async with self._writer.serialized():
            version, plan = await self._writer.update(lambda snapshot: plan_for(snapshot, grant))
        user = plan.written(User, version)
        assert user is not None
        contact = cluster_contact(self._store.view)
        return pb.Enrollment(user=to_message(user, pb.User), invitation=invitation, cluster=contact)

    async def ListUsers(self, request: pb.ListUsersRequest, context: Any) -> pb.ListUsersResponse:
        snapshot = await self._read()
        users = [decide.find_user(snapshot, reference) for reference in request.users]
        usage = {user.id: await _usage_message(snapshot, user.spec) for user in users if user.spec.is_scoped}
        users = users or sorted(snapshot.all(User), key=lambda user: user.spec.name.casefold())
        return pb.ListUsersResponse(users=[to_message(user, pb.User) for user in users], usage=usage)

    async def UpdateUser(self, request: pb.UpdateUserRequest, context: Any) -> pb.User:
        spec = from_message(request.spec, UserSpec)

        def update(snapshot: Snapshot) -> Plan:
            user = decide.find_user(snapshot, request.user)
            plan = decide.update_user(user, spec, version=request.version, now=self._clock.now())
            if spec.stacks != user.spec.stacks:
                check_scope(snapshot, spec)
            return with_access_times(snapshot, plan, now=self._clock.now())

        async with self._writer.serialized():
            version, plan = await self._writer.update(update)
        log.info("user updated", user=spec.name, role=spec.role.name.lower())
        return to_message(plan.written(User, version) or decide.find_user(self._store.view, request.user), pb.User)

    async def RevokeUserKeys(self, request: pb.RevokeUserKeysRequest, context: Any) -> pb.RevokeUserKeysResponse:
        attempts: list[User] = []

        def revoke(snapshot: Snapshot) -> Plan:
            attempts.append(decide.find_user(snapshot, request.user))
            return decide.revoke_keys(attempts[-1], request.key)

        await self._writer.update(revoke)
        user = attempts[-1]
        keys = decide.keys_to_revoke(user, request.key)
        log.info("user's keys revoked", user=user.spec.name, keys=",".join(key.id for key in keys))
        return pb.RevokeUserKeysResponse(
            keys=[to_message(key, pb.UserKey) for key in keys],
            had_invitation=not request.key and user.invitation is not None,
        )

    async def RemoveUser(self, request: pb.RemoveUserRequest, context: Any) -> pb.RemoveUserResponse:
        await self._writer.update(
            lambda snapshot: decide.remove_user(snapshot, decide.find_user(snapshot, request.user))
        )
        log.info("user removed", user=request.user)
        return pb.RemoveUserResponse()

    async def WhoAmI(self, request: pb.WhoAmIRequest, context: Any) -> pb.WhoAmIResponse:
        response, user = self._describe_caller(), current_user()
        if request.with_usage and user is not None and user.spec.quota is not None:
            response.usage.CopyFrom(await _usage_message(self._store.view, user.spec))
        return response

    async def WatchCaller(self, request: pb.WhoAmIRequest, context: Any) -> AsyncIterator[pb.WhoAmIResponse]:
        sent_roots = None
        while True:
            _, commits = self._store.view_and_watch({"cluster"})
            with commits, suppress(Overrun):
                while True:
                    response = self._describe_caller()
                    if response.cluster.root_ca_pem != sent_roots:
                        sent_roots = response.cluster.root_ca_pem
                        yield response
                    await commits.next_batch()

    def _describe_caller(self) -> pb.WhoAmIResponse:
        user = current_user()
        return pb.WhoAmIResponse(
            user=None if user is None else to_message(user, pb.User),
            key_id=current_caller().key_id,
            cluster=cluster_contact(self._store.view),
            time=self._clock.now(),
        )


async def _usage_message(snapshot: Snapshot, spec: UserSpec) -> pb.Quota:
    return to_message(await asyncio.to_thread(scope_usage, snapshot, spec), pb.Quota)
