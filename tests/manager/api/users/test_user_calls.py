"""Users against real managers: enrollment, and how their calls end when they lose access."""

import asyncio
import ssl
import time
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any

import msgspec
import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID
from lib.managers.user_cluster import EnrolledUser, UserCluster, user_cluster
from msgspec.structs import replace

from pyswarm.common.pki.csr import make_csr, sign_renewal
from pyswarm.common.pki.identity import identity_of
from pyswarm.common.pki.invitation import make_invitation, parse_invitation
from pyswarm.common.rpc.identity import CALLER_KEY, FORWARDED_KEY, USER_PEER_KEY, Caller, user_metadata
from pyswarm.manager.store.changes import Update
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import AlreadyExists, InvalidArgument, PermissionDenied
from pyswarm.proto.model.users import User, UserRole, UserSpec
from pyswarm.proto.v1 import ca_pb2, ca_pb2_grpc, control_pb2
from pyswarm.proto.v1 import users_pb2 as pb
from pyswarm.proto.v1.control_pb2_grpc import ControlStub
from pyswarm.proto.v1.users_pb2_grpc import UserBootstrapStub, UsersStub

pytestmark = pytest.mark.long

_numbers = count()


@pytest.fixture(scope="module")
def cluster() -> Iterator[UserCluster]:
    with user_cluster(managers=2) as cluster:
        yield cluster


def new_user(cluster: UserCluster, role: UserRole = UserRole.OPERATOR) -> EnrolledUser:
    return cluster.add_user(f"user{next(_numbers)}", role)


def invite(cluster: UserCluster) -> pb.Enrollment:
    spec = to_message(UserSpec(f"user{next(_numbers)}", UserRole.VIEWER), pb.UserSpec)
    return cluster.as_root(lambda channel: UsersStub(channel).CreateUser(pb.CreateUserRequest(spec=spec)))


def stored(cluster: UserCluster, user_id: str) -> User:
    user = cluster.snapshot.find(User, user_id)
    assert user is not None
    return user


def change_spec(cluster: UserCluster, user_id: str, **fields: Any) -> None:
    user = stored(cluster, user_id)
    cluster.write(Update(replace(user, spec=replace(user.spec, **fields))))


def revoke(cluster: UserCluster, user_id: str) -> None:
    cluster.as_root(lambda channel: UsersStub(channel).RevokeUserKeys(pb.RevokeUserKeysRequest(user=user_id)))


def remove(cluster: UserCluster, user_id: str) -> None:
    cluster.as_root(lambda channel: UsersStub(channel).RemoveUser(pb.RemoveUserRequest(user=user_id)))


def der_of(pem: bytes) -> bytes:
    return ssl.PEM_cert_to_DER_cert(pem.decode())


# -- enrollment


async def test_a_new_user_is_known_to_a_follower_at_once(cluster: UserCluster):
    for _ in range(3):
        user = new_user(cluster)
        async with user.channel(cluster.follower) as channel:
            response = await UsersStub(channel).WhoAmI(pb.WhoAmIRequest())
        assert (response.user.spec.name, response.key_id) == (user.name, response.user.keys[0].id)
    assert list(response.cluster.manager_addrs) == sorted(manager.address for manager in cluster.managers)


def test_a_certificate_names_only_the_user_and_cannot_serve_or_pass_as_a_nodes(cluster: UserCluster):
    user = new_user(cluster, UserRole.ADMIN)
    certificate = x509.load_pem_x509_certificate(user.certificates.certificate)
    assert certificate.subject.rfc4514_string().startswith(f"CN={user.id},OU=swarm-user,O=")
    extensions = {type(extension.value): extension.value for extension in certificate.extensions}
    assert x509.SubjectAlternativeName not in extensions
    assert extensions[x509.ExtendedKeyUsage] == x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])
    assert certificate.not_valid_after_utc.timestamp() == pytest.approx(time.time() + 30 * 86400, abs=60)
    # Raft's transport reads its peers with this function.
    with pytest.raises(PermissionDenied, match="not a node certificate"):
        identity_of(user.certificates.certificate)


async def test_a_users_key_does_not_renew_a_node_certificate(cluster: UserCluster):
    certificates, (_, csr_pem) = new_user(cluster, UserRole.ADMIN).certificates, make_csr()
    request = ca_pb2.RenewExpiredCertificateRequest(
        certificate_pem=certificates.certificate.decode(),
        csr_pem=csr_pem,
        signature=sign_renewal(csr_pem, certificates.key),
    )
    async with cluster.leader.bootstrap_channel() as channel:
        with pytest.raises(PermissionDenied):
            await ca_pb2_grpc.BootstrapStub(channel).RenewExpiredCertificate(request)


def test_an_invitation_registers_one_key_and_that_request_may_be_repeated(cluster: UserCluster):
    enrollment, key = invite(cluster), make_csr()
    assert parse_invitation(enrollment.invitation).secret not in repr(stored(cluster, enrollment.user.id))
    first = cluster.redeem(enrollment.invitation, key)
    assert cluster.redeem(enrollment.invitation, key).id == cluster.redeem("", key).id == first.id
    with pytest.raises(PermissionDenied, match="it was used"):
        cluster.redeem(enrollment.invitation)
    assert len(stored(cluster, first.id).keys) == 1


async def test_of_concurrent_redemptions_through_both_managers_one_succeeds(cluster: UserCluster):
    enrollment = invite(cluster)

    async def redeem(number: int) -> Any:
        request = pb.CertifyUserRequest(key=pb.KeyRequest(csr_pem=make_csr()[1]), invitation=enrollment.invitation)
        async with cluster.managers[number % 2].bootstrap_channel() as channel:
            return await UserBootstrapStub(channel).CertifyUser(request)

    results = await asyncio.gather(*map(redeem, range(6)), return_exceptions=True)
    assert sorted(type(result).__name__ for result in results) == ["CertifyUserResponse", *["PermissionDenied"] * 5]
    assert len(stored(cluster, enrollment.user.id).keys) == 1


def test_a_refused_redemption_leaves_the_invitation_open(cluster: UserCluster):
    enrollment, taken = invite(cluster), make_csr()
    cluster.redeem(invite(cluster).invitation, taken)
    before = stored(cluster, enrollment.user.id)
    other_root = replace(parse_invitation(enrollment.invitation), digest="0" * 50)
    with pytest.raises(AlreadyExists, match="registered already"):
        cluster.redeem(enrollment.invitation, taken)
    with pytest.raises(InvalidArgument, match="malformed"):
        cluster.redeem(enrollment.invitation, ("", "not a request"))
    with pytest.raises(PermissionDenied, match="root CA was rotated"):
        cluster.redeem(str(other_root))
    with pytest.raises(PermissionDenied, match="not valid"):
        cluster.redeem(str(make_invitation(cluster.root_ca.bundle_pem, bytes(16))))
    assert stored(cluster, enrollment.user.id) == before


@pytest.mark.parametrize(
    ("lock_out", "cause"),
    [
        (revoke, "not registered"),
        (remove, "not registered"),
        (lambda cluster, id: change_spec(cluster, id, expires_at=1.0), "has expired"),
    ],
)
def test_a_user_without_access_gets_no_certificate(cluster: UserCluster, lock_out: Callable[..., None], cause: str):
    user = new_user(cluster)
    lock_out(cluster, user.id)
    with pytest.raises(PermissionDenied, match=cause) as refusal:
        cluster.redeem("", ("", user.csr_pem))
    assert "pyswarm user" in refusal.value.remedy


# -- open calls


@pytest.mark.parametrize(
    ("lock_out", "cause"),
    [
        pytest.param(revoke, "was revoked", id="revoked"),
        pytest.param(remove, "was removed", id="removed"),
        pytest.param(lambda c, id: change_spec(c, id, expires_at=time.time() + 0.1), "has expired", id="expires"),
        pytest.param(lambda c, id: change_spec(c, id, role=UserRole.VIEWER), "role or scope", id="role"),
        pytest.param(lambda c, id: change_spec(c, id, stacks=("shop",)), "role or scope", id="scope"),
    ],
)
async def test_idle_streams_end_when_the_user_loses_access(
    cluster: UserCluster, lock_out: Callable[..., None], cause: str
):
    user = new_user(cluster)
    async with user.channel(cluster.leader) as leader, user.channel(cluster.follower) as follower:
        streams: list[Any] = []
        for channel in (leader, follower):
            writes = ControlStub(channel).Write()
            await writes.write(control_pb2.WriteRequest())
            watch = ControlStub(channel).Watch(control_pb2.WatchRequest(kinds=["network"]))
            streams += [writes, watch, UsersStub(channel).WatchCaller(pb.WhoAmIRequest())]
        for stream in streams:
            await stream.read()
        lock_out(cluster, user.id)
        async with asyncio.timeout(5):
            for stream in streams:
                with pytest.raises(PermissionDenied, match=cause):
                    await stream.read()


async def test_a_stream_survives_changes_that_leave_its_rights_alone(cluster: UserCluster):
    user = new_user(cluster)
    async with user.channel(cluster.follower) as channel:
        writes = ControlStub(channel).Write()
        await writes.write(control_pb2.WriteRequest())
        await writes.read()
        change_spec(cluster, user.id, expires_at=time.time() + 1000)
        enrollment = cluster.as_root(lambda root: UsersStub(root).InviteUser(pb.InviteUserRequest(user=user.id)))
        cluster.redeem(enrollment.invitation)
        request = pb.RevokeUserKeysRequest(user=user.id, key=stored(cluster, user.id).keys[1].id)
        cluster.as_root(lambda root: UsersStub(root).RevokeUserKeys(request))
        await writes.write(control_pb2.WriteRequest())
        assert await writes.read() == control_pb2.WriteResponse()


async def test_an_admin_can_remove_itself_and_is_told_so(cluster: UserCluster):
    admin = new_user(cluster, UserRole.ADMIN)
    async with admin.channel(cluster.follower) as channel:
        await UsersStub(channel).RemoveUser(pb.RemoveUserRequest(user=admin.name))
        with pytest.raises(PermissionDenied, match="was removed"):
            await UsersStub(channel).ListUsers(pb.ListUsersRequest())


# -- who the caller is


async def test_a_user_cannot_claim_to_forward_a_call_of_root(cluster: UserCluster):
    claim = ((FORWARDED_KEY, "1"), (CALLER_KEY, msgspec.msgpack.encode(Caller(is_local=True))))
    async with new_user(cluster).channel(cluster.leader) as channel:
        with pytest.raises(PermissionDenied, match="needs the role admin"):
            await UsersStub(channel).ListUsers(pb.ListUsersRequest(), metadata=claim)


async def test_root_can_call_as_a_user_and_then_has_only_that_users_rights(cluster: UserCluster):
    user = new_user(cluster)
    metadata = user_metadata(der_of(user.certificates.certificate), "10.0.0.9:1")
    async with cluster.follower.root_channel() as channel:
        assert (await UsersStub(channel).WhoAmI(pb.WhoAmIRequest(), metadata=metadata)).user.id == user.id
        await ControlStub(channel).ListServices(control_pb2.ListServicesRequest(), metadata=metadata)
        with pytest.raises(PermissionDenied, match="needs the role admin"):
            await UsersStub(channel).ListUsers(pb.ListUsersRequest(), metadata=metadata)
        with pytest.raises(PermissionDenied, match="users may not make this request"):
            await ca_pb2_grpc.LocalCAStub(channel).CertifyAdministrator(
                ca_pb2.CertifyAdministratorRequest(), metadata=metadata
            )
        assert not (await UsersStub(channel).WhoAmI(pb.WhoAmIRequest())).HasField("user")


async def test_an_unusable_user_certificate_on_the_socket_never_runs_as_root(cluster: UserCluster):
    of_manager = der_of(cluster.leader.certificates.certificate)
    unusable = [user_metadata(der, "peer") for der in (b"", b"junk", of_manager, of_manager[:-9])]
    async with cluster.leader.root_channel() as channel:
        for metadata in (*unusable, ((USER_PEER_KEY, "peer"),)):
            with pytest.raises(PermissionDenied, match="certificate"):
                await UsersStub(channel).WhoAmI(pb.WhoAmIRequest(), metadata=metadata)
