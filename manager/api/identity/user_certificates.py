"""The UserBootstrap service: issue a certificate for a user's key. With an invitation, register the key first.

A request needs no nonce. Its signature proves possession of the key, and whoever replays it gets a certificate that is
useless without that key.
"""

from collections.abc import Callable
from typing import Any, Final, Unpack

from pyswarm.common.log import get_logger
from pyswarm.common.pki.identity import key_id_of
from pyswarm.common.pki.invitation import InvitationToken, parse_invitation
from pyswarm.common.pki.join_token import root_digest
from pyswarm.common.pki.roles import USER_OU
from pyswarm.common.rpc.identity import current_caller
from pyswarm.common.rpc.user_access import check_not_expired
from pyswarm.common.validation.users import key_label
from pyswarm.manager.api.audit.auditor import note_key
from pyswarm.manager.api.control.cluster import require_cluster
from pyswarm.manager.api.identity.ca import manager_addresses
from pyswarm.manager.api.servicer import StoreAccess, StoreServicer
from pyswarm.manager.core.ca.issue import public_key_of
from pyswarm.manager.core.ca.profile import Profile
from pyswarm.manager.core.ca.root import certificate_to_pem
from pyswarm.manager.core.ca.signer import Signer
from pyswarm.manager.core.operations.users import NEW_INVITATION_REMEDY, holder_of, redeem_invitation
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.users import User, UserKey
from pyswarm.proto.v1 import users_pb2 as pb
from pyswarm.proto.v1 import users_pb2_grpc

log = get_logger(__name__)

CERTIFICATE_SECONDS: Final = 30 * 24 * 3600.0


class UserBootstrapServicer(StoreServicer, users_pb2_grpc.UserBootstrapServicer):
    def __init__(self, *, signer: Signer, check_time: Callable[[], None], **access: Unpack[StoreAccess]) -> None:
        """`check_time` raises while `clock` is known to be wrong."""
        super().__init__(**access)
        self._signer = signer
        self._check_time = check_time

    async def CertifyUser(self, request: pb.CertifyUserRequest, context: Any) -> pb.CertifyUserResponse:
        now = self._clock.now()
        key = requested_key(request.key, now=now)
        note_key(key.id)
        invitation = parse_invitation(request.invitation) if request.invitation else None
        await self._consensus.read_barrier()
        try:
            user, plan = _enrollment(self._store.view, key, invitation, now=now)
        except PermissionDenied as error:
            log.warning("user certificate refused", key=key.id, reason=error.message, peer=current_caller().peer)
            raise
        # Sign first: an external CA that is down must not consume the invitation.
        certificate_pem = await self._sign(user, request.key.csr_pem)
        if plan.changes:
            async with self._writer.serialized():
                version, plan = await self._writer.update(
                    lambda snapshot: _enrollment(snapshot, key, invitation, now=now)[1]
                )
            user = plan.written(User, version) or user
        log.info("user certified", user=user.spec.name, key=key.id, is_new_key=bool(plan.changes))
        return pb.CertifyUserResponse(
            certificate_pem=certificate_pem, user=to_message(user, pb.User), cluster=cluster_contact(self._store.view)
        )

    async def _sign(self, user: User, csr_pem: str) -> str:
        self._check_time()
        cluster = require_cluster(self._store.view)
        profile = Profile(cluster_id=cluster.id, unit=USER_OU, common_name=user.id, expiry_seconds=CERTIFICATE_SECONDS)
        return certificate_to_pem(await self._signer.sign(cluster.root_ca, csr_pem, profile))


def _enrollment(
    snapshot: Snapshot, key: UserKey, invitation: InvitationToken | None, *, now: float
) -> tuple[User, Plan]:
    """Return the key's user and a plan that registers the key. The plan is empty if it is already registered."""
    holder = holder_of(snapshot, key.id)
    invited = None if invitation is None else holder_of(snapshot, invitation.secret_digest)
    if holder is not None and invited is None:
        # Accept a used invitation too: the response to the first attempt may have been lost.
        check_not_expired(holder, now=now)
        return holder, Plan()
    if invitation is None:
        raise PermissionDenied(
            "this key is not registered: it was revoked, or its user was removed", remedy=NEW_INVITATION_REMEDY
        )
    if invitation.digest != root_digest(require_cluster(snapshot).root_ca.bundle_pem):
        raise PermissionDenied(
            "the invitation is for another cluster, or the root CA was rotated since", remedy=NEW_INVITATION_REMEDY
        )
    plan = redeem_invitation(snapshot, invitation.secret_digest, key, now=now)
    assert invited is not None, "a redeemable invitation has a holder"
    check_not_expired(invited, now=now)
    return invited, plan


def requested_key(request: pb.KeyRequest, *, now: float) -> UserKey:
    """Return the key that signed the request. Raises InvalidArgument."""
    return UserKey(key_id_of(public_key_of(request.csr_pem)), key_label(request.label), added_at=now)


def cluster_contact(snapshot: Snapshot) -> pb.ClusterContact:
    cluster = require_cluster(snapshot)
    return pb.ClusterContact(
        cluster_id=cluster.id, root_ca_pem=cluster.root_ca.bundle_pem, manager_addrs=manager_addresses(snapshot)
    )
