"""CA servicers: bootstrap (anonymous, with a join token), renewal (with a certificate), and administrator certificates.

Every node has a worker certificate, which its agent presents. A manager also has a manager certificate, which its
daemon requests and stores (manager/member/certificate.py). On a locked manager, only the first is readable on disk.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

from cryptography import x509

from pyswarm.common import previous_release
from pyswarm.common.clock import Clock
from pyswarm.common.entropy import Entropy
from pyswarm.common.log import get_logger
from pyswarm.common.pki.identity import NodeIdentity
from pyswarm.common.rpc.identity import Caller, current_caller
from pyswarm.common.values.hosts import is_dns_name, without_port
from pyswarm.manager.core.ca.issue import check_clock, check_valid_for_client
from pyswarm.manager.core.ca.lifetimes import record_certificate_until
from pyswarm.manager.core.ca.profile import docker_api_profile, node_profile
from pyswarm.manager.core.ca.renewal import (
    certified_node,
    certified_role,
    check_renewable,
    renewal,
    verify_key_possession,
)
from pyswarm.manager.core.ca.root import BACKDATE_SECONDS, certificate_to_pem
from pyswarm.manager.core.ca.signer import Signer
from pyswarm.manager.core.ca.tokens import role_of_token
from pyswarm.manager.core.dispatcher.serving.descriptions import description_in
from pyswarm.manager.core.dispatcher.serving.identity_guard import source_of
from pyswarm.manager.core.operations.path_encryption import check_may_join
from pyswarm.manager.store.changes import Create, Expect, Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import (
    FailedPrecondition,
    InvalidArgument,
    JoinTokenInvalid,
    NoLeader,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from pyswarm.proto.model.objects import Cluster, Node, NodeDescription, NodeStatus
from pyswarm.proto.model.spec import NodeSpec
from pyswarm.proto.model.states import Availability, NodeState, Role
from pyswarm.proto.v1 import ca_pb2 as pb
from pyswarm.proto.v1 import ca_pb2_grpc

log = get_logger(__name__)

ADMINISTRATOR_SECONDS = 24 * 3600.0
"""Lifetime of an administrator certificate: longer than any command that follows a stream."""


class _Issuer:
    """Base class of the CA servicers: signs a CSR for an identity that is verified against the store."""

    def __init__(
        self,
        *,
        store: Store,
        writer: Writer,
        clock: Clock,
        entropy: Entropy,
        check_time: Callable[[], None] = lambda: None,
        signer: Signer | None = None,
    ) -> None:
        """`check_time` raises while `clock` is known to be wrong."""
        self._check_time = check_time
        self._store = store
        self._writer = writer
        self._clock = clock
        self._entropy = entropy
        self._signer = signer or Signer(clock)

    def _cluster(self) -> Cluster:
        cluster = self._store.view.cluster
        if cluster is None:
            raise NoLeader("the cluster is still being initialized", remedy="Try again shortly.")
        return cluster

    async def _certify_node(self, csr_pem: str, node_id: str, role: Role) -> x509.Certificate:
        """Sign a node certificate. If an external CA made it valid for longer than configured, record its expiry."""
        self._check_time()
        cluster = self._cluster()
        identity = NodeIdentity(node_id, role, cluster.id)
        profile = node_profile(identity, expiry_seconds=cluster.spec.node_cert_expiry_seconds)
        certificate = await self._signer.sign(cluster.root_ca, csr_pem, profile)
        if cluster.root_ca.external_cas:
            end = certificate.not_valid_after_utc.timestamp()
            await self._writer.update(partial(record_certificate_until, end=end, now=self._clock.now()))
        return certificate

    async def renew(self, request: pb.RenewNodeCertificateRequest, caller: Caller) -> pb.RenewNodeCertificateResponse:
        """Issue a new certificate to the authenticated node `caller`. Raises SwarmError."""
        self._check_time()
        try:
            node = certified_node(self._store.view, caller.node_id)
            role = certified_role(node, Role(request.role), presented=caller.role)
            certificate = await self._certify_node(request.csr_pem, caller.node_id, role)
            issued_at = certificate.not_valid_before_utc.timestamp()
            # A deposed leader that has not noticed yet must not hand out a role that has since been revoked.
            await self._writer.update(
                lambda snapshot: renewal(snapshot, caller, role, now=issued_at + BACKDATE_SECONDS)
            )
        except PermissionDenied as error:
            log.warning("certificate refused", node=caller.node_id, reason=error.message, peer=caller.peer)
            raise
        log.info("certificate renewed", node=caller.node_id, role=role.name.lower())
        return pb.RenewNodeCertificateResponse(
            certificate_pem=certificate_to_pem(certificate),
            role=int(role),  # type: ignore[arg-type]
            root_ca_pem=self._cluster().root_ca.bundle_pem,
        )


class BootstrapServicer(_Issuer, ca_pb2_grpc.BootstrapServicer):
    """Serves machines that have no valid certificate."""

    async def GetRootCertificate(
        self, request: pb.GetRootCertificateRequest, context: Any
    ) -> pb.GetRootCertificateResponse:
        return pb.GetRootCertificateResponse(
            certificate_pem=self._cluster().root_ca.bundle_pem,
            time=self._clock.now(),
            admits_engine_nodes=previous_release.AGENTS_NEED_SUPPORT_FLAG,
        )

    async def IssueNodeCertificate(
        self, request: pb.IssueNodeCertificateRequest, context: Any
    ) -> pb.IssueNodeCertificateResponse:
        cluster = self._cluster()
        now = self._clock.now()
        # Check the token first, so that an unauthenticated caller learns nothing else.
        role = self._role(cluster, request.token)
        check_clock(request.client_time, now=now, expiry_seconds=cluster.spec.node_cert_expiry_seconds)
        description = description_in(request)
        if request.description.runtime and role is Role.MANAGER:
            raise FailedPrecondition(
                "this is a manager token, and a node that uses Docker Engine can only be a worker",
                remedy="Use the token that `pyswarm join-token worker` prints on a manager.",
            )
        _check_path_encryption(self._store.view, request)
        node_id = self._entropy.new_id()
        certificate = await self._certify_node(request.csr_pem, node_id, Role.WORKER)
        check_valid_for_client(certificate, request.client_time + self._clock.now() - now, now=self._clock.now())
        node = Node(
            id=node_id,
            spec=NodeSpec(role=role, availability=_availability(request.availability)),
            description=description,
            status=NodeStatus(state=NodeState.UNKNOWN, message="joining", addr=request.addr, changed_at=now),
            role=role,
        )

        def admit(snapshot: Snapshot) -> Plan:
            # Validate the token again inside the write: it may have been rotated meanwhile.
            current = snapshot.cluster
            assert current is not None
            self._role(current, request.token)
            if current.root_ca.certificate_pem != cluster.root_ca.certificate_pem:
                # The rotation may end without waiting for this node, which would keep a retired root's certificate.
                raise Unavailable("the root CA was rotated while this node was joining", remedy="Join again.")
            return Plan(
                (Expect("cluster", current.id, current.version), Create(node)), why="it presented a valid join token"
            )

        await self._writer.update(admit)
        log.info("node admitted", node=node_id, role=role.name.lower(), hostname=node.description.hostname)
        return pb.IssueNodeCertificateResponse(
            node_id=node_id,
            cluster_id=cluster.id,
            role=int(role),  # type: ignore[arg-type]
            certificate_pem=certificate_to_pem(certificate),
            root_ca_pem=self._cluster().root_ca.bundle_pem,
            manager_addrs=manager_addresses(self._store.view),
        )

    async def RenewExpiredCertificate(
        self, request: pb.RenewExpiredCertificateRequest, context: Any
    ) -> pb.RenewNodeCertificateResponse:
        cluster, peer = self._cluster(), current_caller().peer
        try:
            expired = verify_key_possession(
                cluster.root_ca, request.certificate_pem, request.csr_pem, request.signature
            )
            identity = check_renewable(self._store.view, expired)
        except (PermissionDenied, NotFound) as error:
            log.warning("expired certificate refused", reason=error.message, peer=peer)
            raise
        issued_at = expired.not_valid_before_utc.timestamp()
        caller = Caller(identity.node_id, identity.role, identity.cluster_id, peer=peer, issued_at=issued_at)
        renewal_request = pb.RenewNodeCertificateRequest(csr_pem=request.csr_pem, role=int(identity.role))  # type: ignore[arg-type]
        return await self.renew(renewal_request, caller)

    def _role(self, cluster: Cluster, token: str) -> Role:
        try:
            return role_of_token(cluster.root_ca, token)
        except JoinTokenInvalid as error:
            log.warning("join refused", reason=error.message, peer=current_caller().peer)
            raise


class CAServicer(_Issuer, ca_pb2_grpc.CAServicer):
    """Renews a node's certificate for a role that the node holds."""

    async def RenewNodeCertificate(
        self, request: pb.RenewNodeCertificateRequest, context: Any
    ) -> pb.RenewNodeCertificateResponse:
        return await self.renew(request, current_caller())


class LocalCAServicer(_Issuer, ca_pb2_grpc.LocalCAServicer):
    """Issues certificates to this host's administrator, for calling another manager (`pyswarm --host`)."""

    def __init__(self, *, node_id: str, **kwargs: Any) -> None:
        """`node_id` is the id of this manager's node."""
        super().__init__(**kwargs)
        self._node_id = node_id

    async def CertifyAdministrator(
        self, request: pb.CertifyAdministratorRequest, context: Any
    ) -> pb.CertifyAdministratorResponse:
        self._check_time()
        cluster = self._cluster()
        if cluster.root_ca.external_cas:
            raise FailedPrecondition(
                "--host is not available with an external CA: the option needs a manager certificate that expires "
                "after one day, and pyswarm cannot set the expiry of that CA's certificates",
                remedy="Run the command on that manager, or use a context: `pyswarm user create NAME --role admin`.",
            )
        identity = NodeIdentity(self._node_id, Role.MANAGER, cluster.id)
        profile = node_profile(identity, expiry_seconds=ADMINISTRATOR_SECONDS, is_server=False)
        certificate = await self._signer.sign(cluster.root_ca, request.csr_pem, profile)
        log.info("administrator certified", node=self._node_id)
        return pb.CertifyAdministratorResponse(
            certificate_pem=certificate_to_pem(certificate), root_ca_pem=self._cluster().root_ca.bundle_pem
        )

    async def CertifyForDockerApi(
        self, request: pb.CertifyForDockerApiRequest, context: Any
    ) -> pb.CertifyAdministratorResponse:
        self._check_time()
        cluster = self._cluster()
        profile = docker_api_profile(cluster_id=cluster.id, hosts=request.hosts, expiry_seconds=request.expiry_seconds)
        certificate = await self._signer.sign(cluster.root_ca, request.csr_pem, profile)
        log.info("certified for Docker's API", hosts=",".join(request.hosts), until=certificate.not_valid_after_utc)
        return pb.CertifyAdministratorResponse(
            certificate_pem=certificate_to_pem(certificate), root_ca_pem=self._cluster().root_ca.bundle_pem
        )


class CAStatusServicer(ca_pb2_grpc.CAStatusServicer):
    """Reports whether the external CAs answer. They are contacted only for a client, or to detect problems."""

    def __init__(self, store: Store, signer: Signer) -> None:
        self._store = store
        self._signer = signer
        self._checking = asyncio.Lock()
        self._latest = pb.CheckExternalCAsResponse()

    async def CheckExternalCAs(self, request: pb.CheckExternalCAsRequest, context: Any) -> pb.CheckExternalCAsResponse:
        """Callers that arrive during a check share its result, so they cannot flood the CAs."""
        previous = self._latest
        async with self._checking:
            if self._latest is previous and (cluster := self._store.view.cluster) is not None:
                problems = await self._signer.check(cluster.root_ca)
                self._latest = pb.CheckExternalCAsResponse(
                    external_cas=[
                        pb.ExternalCAStatus(url=server.url, problem=problem)
                        for server, problem in zip(cluster.root_ca.external_cas, problems, strict=True)
                    ]
                )
            return self._latest


def _check_path_encryption(snapshot: Snapshot, request: pb.IssueNodeCertificateRequest) -> None:
    description = from_message(request.description, NodeDescription)
    path = description.data_path
    claimed = (path.address if path is not None else "", without_port(request.addr))
    # Other nodes forward to a node with Docker Engine at the source of its connections.
    addresses = (*(() if description.runtime else claimed), source_of(current_caller()))
    address = next((each for each in addresses if each and not is_dns_name(each)), "")
    check_may_join(snapshot, description, address=address)


def _availability(number: int) -> Availability:
    try:
        return Availability(number) or Availability.ACTIVE
    except ValueError as error:
        raise InvalidArgument(f"no such availability: {number}") from error


def manager_addresses(snapshot: Snapshot) -> list[str]:
    """Return the API addresses of the managers, sorted."""
    return sorted(node.manager_status.addr for node in snapshot.managers() if node.manager_status is not None)
