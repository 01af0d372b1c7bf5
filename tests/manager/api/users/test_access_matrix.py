"""Every RPC, from every kind of caller, on the leader and on a follower, is admitted as the manual's table says.

The managers, their TLS, gates and forwarding are real, and so is the root rotation. Only the methods' bodies are
replaced, for these callers: a call that gets through reports on which manager it would have run. test_scope_matrix.py
covers objects in and out of a user's scope, with the real bodies.
"""

import asyncio
import ssl
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import grpc.aio
import pytest
from google.protobuf.descriptor import MethodDescriptor
from lib.managers.access_table import OTHER_DAEMONS, Access, documented_access, every_method, path_of
from lib.managers.user_cluster import EnrolledUser, Manager, UserCluster, user_cluster
from lib.pki.cluster_ca import ClusterCA
from lib.pki.grpc_servers import Greeter, info, serving
from lib.util.timeouts import TIMEOUT_SECONDS
from msgspec.structs import replace

from pyswarm.common.pki.csr import make_csr
from pyswarm.common.pki.roles import OU_OF_ROLE, USER_OU
from pyswarm.common.rpc.access import rule_of
from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.identity import current_caller, user_metadata
from pyswarm.common.rpc.tls import Certificates, channel_credentials, pinned_root_credentials
from pyswarm.common.rules.node_support.agent_features import ROOT_ROTATION
from pyswarm.manager.api.control.cluster import require_cluster
from pyswarm.manager.core.ca.issue import sign_locally
from pyswarm.manager.core.ca.profile import Profile
from pyswarm.manager.core.ca.root import certificate_to_pem
from pyswarm.manager.store.changes import Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import NotFound, PermissionDenied, SwarmError, Unreachable
from pyswarm.proto.model.objects import NodeTrust, RootCA
from pyswarm.proto.model.states import Role
from pyswarm.proto.model.users import User, UserRole
from pyswarm.proto.v1.root_rotation_pb2 import RotateRootCARequest
from pyswarm.proto.v1.root_rotation_pb2_grpc import RootRotationsStub
from pyswarm.proto.v1.users_pb2 import WhoAmIRequest
from pyswarm.proto.v1.users_pb2_grpc import UsersStub

pytestmark = pytest.mark.long

ROLES = ("viewer", "operator", "admin")


class Identity(NamedTuple):
    """`refusal` is part of every refusal's message, or the class of every refusal."""

    channel: Callable[[Manager], grpc.aio.Channel]
    is_admitted: Callable[[Access], bool]
    refusal: str | type[SwarmError] = PermissionDenied
    metadata: Sequence[tuple[str, Any]] = ()


class Bodies(grpc.aio.ServerInterceptor):  # type: ignore[type-arg]
    """The innermost interceptor. Once `cluster` is set, it answers all but the managers with where the call arrived."""

    cluster: UserCluster | None = None

    def __init__(self, daemon: Any) -> None:
        self._daemon = daemon

    async def intercept_service(self, continuation: Any, details: Any) -> Any:
        handler = await continuation(details)
        if handler is None or self.cluster is None:
            return handler
        kind, managers = _kind(handler.request_streaming, handler.response_streaming), self.cluster.managers

        def report() -> None:
            if current_caller().node_id not in [manager.node_id for manager in managers]:
                (here,) = (manager for manager in managers if manager.task is self._daemon)
                raise NotFound(f"reached {here.node_id}")

        async def single(request: Any, context: Any) -> Any:
            report()
            return await getattr(handler, kind)(request, context)

        async def stream(request: Any, context: Any) -> AsyncIterator[Any]:
            report()
            async for response in getattr(handler, kind)(request, context):
                yield response

        return handler._replace(**{kind: stream if handler.response_streaming else single})


def _kind(request_streaming: bool, response_streaming: bool) -> str:
    return "_".join("stream" if streams else "unary" for streams in (request_streaming, response_streaming))


def _user_may(role: str, access: Access, *, is_scoped: bool = False) -> bool:
    return access.user in ROLES[: ROLES.index(role) + 1] and (bool(access.scoped) or not is_scoped)


def _never(_: Access) -> bool:
    return False


def _presenting(certificates: Certificates) -> Callable[[Manager], grpc.aio.Channel]:
    return lambda manager: open_channel(manager.address, channel_credentials(lambda: certificates))


def _signed(root_ca: RootCA, key: tuple[bytes, str], trusted: RootCA, *, age_seconds: float = 0, **names: str) -> Any:
    """Return certificates for a key and its request, signed by `root_ca`, of a client that trusts `trusted`."""
    profile = Profile(expiry_seconds=3600, **names)
    certificate = sign_locally(root_ca, key[1], profile, now=time.time() - age_seconds, serial=1)
    return Certificates(trusted.bundle_pem.encode(), certificate_to_pem(certificate).encode(), key[0])


def _as_agents_would(snapshot: Snapshot) -> Plan:
    """Report for each node's agent what its manager has reported."""
    changes = []
    for node in snapshot.nodes():
        trust = node.trust or NodeTrust()
        digests = (trust.manager_bundle_digest, trust.manager_issuer_digest)
        description = replace(node.description, features=(ROOT_ROTATION,))
        changed = replace(node, description=description, trust=NodeTrust(*digests, *digests))
        changes += [Update(changed)] * (changed != node)
    return Plan(tuple(changes))


async def _rotate_root(leader: Manager) -> None:
    await leader.writer.update(_as_agents_would)
    _, commits = leader.store.view_and_watch({"cluster", "node"})
    with commits:
        async with leader.root_channel() as channel:
            await RootRotationsStub(channel).RotateRootCA(RotateRootCARequest())
        while require_cluster(leader.store.view).root_ca.rotation:
            await commits.next_batch()
            await leader.writer.update(_as_agents_would)


async def _connected(user: EnrolledUser, manager: Manager) -> grpc.aio.Channel:
    channel = user.channel(manager)
    await UsersStub(channel).WhoAmI(WhoAmIRequest())
    return channel


def _identities(cluster: UserCluster) -> dict[str, Identity]:
    early = cluster.add_user("early", UserRole.ADMIN)
    connections = {manager.node_id: cluster.do(_connected(early, manager)) for manager in cluster.managers}
    cluster.do(_rotate_root(cluster.leader))
    root_ca, cluster_id = cluster.root_ca, require_cluster(cluster.snapshot).id

    users = {role: cluster.add_user(role, UserRole[role.upper()]) for role in ROLES}
    scoped = {role: cluster.add_user(f"shop-{role}", UserRole[role.upper()], stacks=("shop",)) for role in ROLES[:2]}
    expired, revoked, removed = (cluster.add_user(name, UserRole.ADMIN) for name in ("expired", "revoked", "removed"))
    stored = {user.id: user for user in cluster.snapshot.all(User)}
    cluster.write(
        Update(replace(stored[expired.id], spec=replace(stored[expired.id].spec, expires_at=1.0))),
        Update(replace(stored[revoked.id], keys=())),
        Delete("user", removed.id),
    )
    cluster.until_replicated()

    admin = users["admin"]
    key, as_admin = (admin.certificates.key, admin.csr_pem), {"unit": USER_OU, "common_name": admin.id}
    other_key, other_csr = make_csr()
    signed = partial(_signed, root_ca, key, root_ca, cluster_id=cluster_id)

    def on_socket(user: EnrolledUser) -> Sequence[tuple[str, Any]]:
        return user_metadata(ssl.PEM_cert_to_DER_cert(user.certificates.certificate.decode()), "10.0.0.9:1")

    return {
        "no certificate, bootstrap port": Identity(Manager.bootstrap_channel, lambda access: bool(access.anonymous)),
        "no certificate, API port": Identity(
            lambda manager: open_channel(manager.address, pinned_root_credentials(root_ca.bundle_pem.encode())),
            _never,
            Unreachable,
        ),
        "worker": Identity(
            _presenting(signed(unit=OU_OF_ROLE[Role.WORKER], common_name="w")), lambda access: bool(access.worker)
        ),
        "manager": Identity(
            _presenting(signed(unit=OU_OF_ROLE[Role.MANAGER], common_name="m")), lambda access: bool(access.manager)
        ),
        "root": Identity(Manager.root_channel, lambda access: bool(access.local)),
        **{role: Identity(user.channel, partial(_user_may, role)) for role, user in users.items()},
        **{
            f"scoped {role}": Identity(user.channel, partial(_user_may, role, is_scoped=True))
            for role, user in scoped.items()
        },
        "operator on the socket": Identity(
            Manager.root_channel, partial(_user_may, "operator"), metadata=on_socket(users["operator"])
        ),
        "expired user": Identity(expired.channel, _never, "has expired"),
        "revoked key": Identity(revoked.channel, _never, "was revoked"),
        "removed user": Identity(removed.channel, _never, "was removed"),
        "unregistered key": Identity(
            _presenting(_signed(root_ca, (other_key.encode(), other_csr), root_ca, cluster_id=cluster_id, **as_admin)),
            _never,
            "was revoked",
        ),
        "expired certificate": Identity(_presenting(signed(age_seconds=7200, **as_admin)), _never, Unreachable),
        "other cluster's name": Identity(_presenting(signed(cluster_id="x", **as_admin)), _never, "cluster x"),
        "other cluster's root": Identity(
            _presenting(_signed(ClusterCA().root, key, root_ca, cluster_id=cluster_id, **as_admin)), _never, Unreachable
        ),
        "retired root, new connection": Identity(
            _presenting(early.certificates._replace(root=root_ca.bundle_pem.encode())), _never, Unreachable
        ),
        "retired root, open connection": Identity(lambda manager: connections[manager.node_id], _never, "retired"),
        "retired root, on the socket": Identity(Manager.root_channel, _never, "retired", on_socket(early)),
    }


@pytest.fixture(scope="module")
def matrix() -> Iterator[tuple[UserCluster, dict[str, Identity]]]:
    create_server = grpc.aio.server

    def with_bodies(*, interceptors: Sequence[Any], **options: Any) -> grpc.aio.Server:
        return create_server(interceptors=[*interceptors, Bodies(asyncio.current_task())], **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(grpc.aio, "server", with_bodies)
        with user_cluster(managers=2) as cluster:
            identities = _identities(cluster)
            patch.setattr(Bodies, "cluster", cluster)
            yield cluster, identities


async def _outcome(channel: grpc.aio.Channel, method: MethodDescriptor, identity: Identity) -> str:
    kind = _kind(method.client_streaming, method.server_streaming)
    start = partial(getattr(channel, kind)(path_of(method)), metadata=identity.metadata, timeout=TIMEOUT_SECONDS)
    try:
        call = start(iter([b""]) if method.client_streaming else b"")
        await (call.read() if method.server_streaming else call)
    except NotFound as error:
        return error.message
    except SwarmError as error:
        if error.message == "this daemon does not serve the method":
            return "not served"
        if isinstance(identity.refusal, str):
            is_expected = isinstance(error, PermissionDenied) and identity.refusal in error.message
        else:
            is_expected = isinstance(error, identity.refusal)
        return "refused" if is_expected else repr(error)
    return "answered"


def _expected(method: MethodDescriptor, is_admitted: bool, *, called: Manager, leader: Manager) -> str:
    if not is_admitted:
        return "refused"
    if method.containing_service.name in OTHER_DAEMONS:
        return "not served"
    return f"reached {(leader if rule_of(path_of(method)).leader_only else called).node_id}"


@pytest.mark.parametrize("target", ["leader", "follower"])
def test_every_call_is_admitted_or_refused_as_documented(matrix: tuple[UserCluster, dict[str, Identity]], target: str):
    cluster, identities = matrix
    called, leader, methods, table = getattr(cluster, target), cluster.leader, every_method(), documented_access()

    async def call_all(identity: Identity) -> list[str]:
        async with identity.channel(called) as channel:
            return await asyncio.gather(*(_outcome(channel, method, identity) for method in methods))

    differences = []
    for name, identity in identities.items():
        for method, outcome in zip(methods, cluster.do(call_all(identity)), strict=True):
            expected = _expected(method, identity.is_admitted(table[path_of(method)]), called=called, leader=leader)
            differences += [f"{name}: {path_of(method)}: {outcome}, not {expected}"] * (outcome != expected)
    assert differences == []


async def test_a_daemon_that_knows_no_users_refuses_an_admin(tmp_path: Path):
    """A worker that serves image layers is one, and so is a manager while it joins."""
    ca, (key_pem, csr_pem) = ClusterCA(), make_csr()
    certificates = _signed(
        ca.root, (key_pem.encode(), csr_pem), ca.root, cluster_id="ours", unit=USER_OU, common_name="u"
    )
    async with (
        serving(ca.issue(tmp_path / "m", "m", Role.MANAGER), Greeter()) as address,
        open_channel(address, channel_credentials(lambda: certificates)) as channel,
    ):
        with pytest.raises(PermissionDenied, match="a user may not make this request"):
            await info(channel)
